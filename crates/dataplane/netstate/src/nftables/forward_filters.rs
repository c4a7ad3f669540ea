//! Finds out which forwarded packets the rules of other programs may drop.

use std::collections::{BTreeMap, BTreeSet};

use super::expressions::{CMP_EQ, NFPROTO_IPV4, NFPROTO_IPV6};
use super::fields::{CT_DST_IP6, META_NFPROTO};
use super::foreign_rules::{CMP_DATA, CMP_OP, Expression, META_KEY, expressions};
use super::read::{self, dump};
use super::{messages as m, values};
use crate::netlink::wire::attr;
use crate::netlink::{Nack, Protocol, Reply, Socket};
use crate::row::Ns;
use crate::row::nft::{Chain, Family, Hook, Table};

const CT_KEY: u16 = 2;
const CT_SRC_IP: u32 = 19;
const CT_DST_IP: u32 = 20;
const CT_SRC_IP6: u32 = 21;

/// The chains of iptables that are for the administrator's own rules, with the same chain of ip6tables.
const OWN_CHAINS: [[&str; 2]; 2] = [
    ["DOCKER-USER", "DOCKER-USER"],
    ["ufw-user-forward", "ufw6-user-forward"],
];
/// The rules of these tables are not about published ports.
const OTHER_TABLES: [&str; 2] = ["firewalld", "libvirt_network"];

/// What the host's own firewall does at the forward hook.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardFilters {
    /// A rule may drop IPv6 packets.
    pub filters_ipv6: bool,
    /// The administrator's chains and tables that have rules which drop only IPv4 packets, and none which drop only IPv6 packets.
    pub lacking_ipv6: Vec<String>,
}

/// The packets that a rule is for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Version {
    Four,
    Six,
    Both,
}

/// Chains at the forward hook that drop by default and belong to neither `iptables` nor firewalld, such as `inet filter forward`.
pub fn dropping_forward_chains() -> std::io::Result<Vec<String>> {
    let mut socket = Socket::open(Protocol::Netfilter)?;
    let mut found = Vec::new();
    for table in read::tables(&mut socket, &Ns::Host).map_err(|nack| nack.errno)? {
        for chain in forward_chains(&mut socket, &table).map_err(|nack| nack.errno)? {
            if drops_by_default(&chain) && !is_of_iptables(&chain) && table.name != "firewalld" {
                found.push(format!("{} {} {}", table.family, table.name, chain.name));
            }
        }
    }
    Ok(found)
}

/// Skips tables whose names begin with `own`.
pub fn read(socket: &mut Socket, own: &str) -> Result<ForwardFilters, Nack> {
    let mut filters_ipv6 = false;
    let mut places = BTreeMap::<String, BTreeSet<Version>>::new();
    for table in read::tables(socket, &Ns::Host)? {
        let version = match table.family {
            _ if table.name.starts_with(own) => continue,
            Family::Ip => Version::Four,
            Family::Ip6 => Version::Six,
            Family::Inet => Version::Both,
            Family::Bridge | Family::Netdev => continue,
        };
        for chain in forward_chains(socket, &table)? {
            let rules = dump(socket, read::request(&table, m::GETRULE))?;
            let mut all = dropped(&rules, &chain.name, version);
            all.extend(drops_by_default(&chain).then_some(version));
            filters_ipv6 |= all.iter().any(|version| *version != Version::Four);
            if is_of_iptables(&chain) {
                for names in OWN_CHAINS {
                    let name = names[usize::from(version == Version::Six)];
                    let place = places.entry(format!("chain {}", names[0])).or_default();
                    place.extend(dropped(&rules, name, version));
                }
            } else if !OTHER_TABLES.contains(&table.name.as_str()) {
                let place = places.entry(format!("table {}", table.name)).or_default();
                place.extend(all);
            }
        }
    }
    places.retain(|_, all| all.contains(&Version::Four) && !all.contains(&Version::Six));
    Ok(ForwardFilters {
        filters_ipv6,
        lacking_ipv6: places.into_keys().collect(),
    })
}

fn forward_chains(socket: &mut Socket, table: &Table) -> Result<Vec<Chain>, Nack> {
    let mut chains = read::chains(socket, table)?;
    chains.retain(|chain| chain.base.as_ref().is_some_and(|b| b.hook == Hook::Forward));
    Ok(chains)
}

fn drops_by_default(chain: &Chain) -> bool {
    chain.base.as_ref().is_some_and(|base| base.drop_by_default)
}

fn is_of_iptables(chain: &Chain) -> bool {
    chain.table.name == "filter" && chain.name == "FORWARD"
}

/// Returns the packets that the rules of a chain, and of those that it leads to, may drop.
fn dropped(rules: &[Reply], first: &str, version: Version) -> BTreeSet<Version> {
    let mut by_chain = BTreeMap::<String, Vec<&[u8]>>::new();
    for (_, body) in rules {
        if let Some((chain, _)) = read::rule(body) {
            by_chain.entry(chain).or_default().push(body);
        }
    }
    let mut found = BTreeSet::new();
    let mut seen = BTreeSet::new();
    let mut next = vec![(first.to_owned(), version)];
    while let Some((chain, version)) = next.pop() {
        if !seen.insert((chain.clone(), version)) {
            continue;
        }
        for rule in by_chain.get(&chain).into_iter().flatten() {
            let rule = expressions(rule);
            let version = checked_version(&rule).unwrap_or(version);
            found.extend(rule.iter().any(Expression::may_drop).then_some(version));
            let targets = rule.iter().filter_map(Expression::jumps_to);
            next.extend(targets.map(|chain| (chain, version)));
        }
    }
    found
}

/// In a table for both families, `nft` checks the version before each use of a packet's address. A connection's addresses imply it.
fn checked_version(rule: &[Expression<'_>]) -> Option<Version> {
    rule.windows(2).find_map(|pair| {
        let [load, compare] = pair else { return None };
        match load.number(CT_KEY).filter(|_| load.name == "ct") {
            Some(CT_SRC_IP | CT_DST_IP) => return Some(Version::Four),
            Some(CT_SRC_IP6 | CT_DST_IP6) => return Some(Version::Six),
            _ => {}
        }
        let is_check = load.name == "meta"
            && load.number(META_KEY) == Some(META_NFPROTO)
            && compare.name == "cmp"
            && compare.number(CMP_OP) == Some(CMP_EQ);
        let value = attr(compare.data, CMP_DATA).filter(|_| is_check)?;
        match values::get_bytes(value)? {
            [NFPROTO_IPV4] => Some(Version::Four),
            [NFPROTO_IPV6] => Some(Version::Six),
            _ => None,
        }
    })
}
