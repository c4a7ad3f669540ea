//! Finds out which forwarded packets the rules of other programs may drop.

use std::collections::{BTreeMap, BTreeSet};

use super::expressions::{CMP_EQ, NFPROTO_IPV4, NFPROTO_IPV6};
use super::fields::{CT_DST_IP6, CT_SRC_IP6, CT_STATE, META_IIFNAME, META_NFPROTO, NETWORK};
use super::foreign_rules::{
    CMP_DATA, CMP_OP, Expression, LOOKUP_DREG, META_KEY, PAYLOAD_BASE, PAYLOAD_OFFSET, expressions,
};
use super::input_firewall::InputFilters;
use super::read::{self, dump};
use super::{messages as m, values};
use crate::RELAY_PROBES;
use crate::netlink::wire::attr;
use crate::netlink::{Nack, Protocol, Reply, Socket};
use crate::row::Ns;
use crate::row::nft::{Chain, Family, Hook, Table};

const CT_KEY: u16 = 2;
const CT_SRC_IP: u32 = 19;
const CT_DST_IP: u32 = 20;
const STATE_NEW: u32 = 8;
const BITWISE_MASK: u16 = 4;
const LOOKUP_FLAGS: u16 = 5;
/// The offset in the header.
const IPV6_DESTINATION: u32 = 24;

/// The rules of these tables are not about published ports.
const OTHER_TABLES: [&str; 2] = ["firewalld", "libvirt_network"];

/// A summary of the host's own forward and input rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostFilters {
    /// A rule may drop IPv6 packets.
    pub filters_ipv6: bool,
    /// The administrator's chains and tables that drop some IPv4 clients, and have no such rule for IPv6.
    pub lacking_ipv6: Vec<String>,
    /// The administrator's tables that drop all relayed IPv6 clients by a chain's policy.
    pub closing_ipv6: Vec<String>,
    pub input: InputFilters,
}

/// The packets that a rule is for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Packets {
    version: Version,
    /// The first packet of a connection to a published port may be among them.
    has_new_clients: bool,
}

impl Packets {
    /// Returns all IP packets that a table of this family sees.
    fn of_family(family: Family) -> Option<Self> {
        let version = match family {
            Family::Ip => Version::Four,
            Family::Ip6 => Version::Six,
            Family::Inet => Version::Both,
            Family::Bridge | Family::Netdev => return None,
        };
        Some(Self {
            version,
            has_new_clients: true,
        })
    }

    fn has_ipv6_clients(&self) -> bool {
        self.has_new_clients && self.version != Version::Four
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Version {
    Four,
    Six,
    Both,
}

#[derive(Clone, Copy)]
enum Outcome {
    Drop,
    Accept,
}

impl Outcome {
    fn may_follow(self, rule: &[Expression<'_>]) -> bool {
        match self {
            Self::Drop => rule.iter().any(Expression::may_drop),
            Self::Accept => rule.iter().any(Expression::may_accept),
        }
    }

    /// The elements of sets are not read. A drop rule with a set of destinations counts as a miss, because a needless warning is
    /// better than an open port.
    fn misses_new_clients(self, rule: &[Expression<'_>]) -> bool {
        let destination = ipv6_destination_test(rule);
        let prefix = destination.and_then(compared_bytes);
        let probes = RELAY_PROBES.addr().octets();
        if is_for_old_connections(rule) || prefix.is_some_and(|p| p.first() != probes.first()) {
            return true;
        }
        match self {
            Self::Drop => destination.is_some_and(is_set_test),
            Self::Accept => looks_up_state(rule) || is_from_our_bridge(rule),
        }
    }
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

/// Skips tables whose names begin with `own`. The lists leave out the table of `iptables`.
pub fn read(socket: &mut Socket, own: &str) -> Result<HostFilters, Nack> {
    let mut filters = HostFilters::default();
    let mut dropped_in = BTreeMap::<String, BTreeSet<Version>>::new();
    for table in read::tables(socket, &Ns::Host)? {
        let Some(all) = Packets::of_family(table.family) else {
            continue;
        };
        if table.name.starts_with(own) {
            continue;
        }
        for chain in forward_chains(socket, &table)? {
            let rules = dump(socket, read::request(&table, m::GETRULE))?;
            let mut dropped = reaching(&rules, &chain.name, all, Outcome::Drop);
            dropped.extend(drops_by_default(&chain).then_some(all));
            filters.filters_ipv6 |= dropped.iter().any(|p| p.version != Version::Four);
            if is_of_iptables(&chain) || OTHER_TABLES.contains(&table.name.as_str()) {
                continue;
            }
            let place = format!("table {}", table.name);
            if drops_by_default(&chain) && all.has_ipv6_clients() {
                let accepted = reaching(&rules, &chain.name, all, Outcome::Accept);
                if !accepted.iter().any(Packets::has_ipv6_clients) {
                    filters.closing_ipv6.push(place.clone());
                }
            }
            dropped.retain(|packets| packets.has_new_clients);
            let versions = dropped.iter().map(|packets| packets.version);
            dropped_in.entry(place).or_default().extend(versions);
        }
    }
    dropped_in.retain(|_, all| all.contains(&Version::Four) && !all.contains(&Version::Six));
    filters.lacking_ipv6 = dropped_in.into_keys().collect();
    Ok(filters)
}

/// Lists the IP versions for which a base chain may drop a new connection.
pub(super) fn dropped_versions(
    socket: &mut Socket,
    chain: &Chain,
) -> Result<BTreeSet<Version>, Nack> {
    let Some(all) = Packets::of_family(chain.table.family) else {
        return Ok(BTreeSet::new());
    };
    let rules = dump(socket, read::request(&chain.table, m::GETRULE))?;
    let mut dropped = reaching(&rules, &chain.name, all, Outcome::Drop);
    dropped.extend(drops_by_default(chain).then_some(all));
    // A rule for one IPv6 destination misses the relay's probes, but not the host's own address.
    dropped.retain(|packets| packets.has_new_clients || packets.version == Version::Six);
    Ok(dropped.into_iter().map(|packets| packets.version).collect())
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

/// Returns the packets that may have this outcome, in a chain or in those that it leads to.
fn reaching(rules: &[Reply], first: &str, packets: Packets, outcome: Outcome) -> BTreeSet<Packets> {
    let mut by_chain = BTreeMap::<String, Vec<&[u8]>>::new();
    for (_, body) in rules {
        if let Some((chain, _)) = read::rule(body) {
            by_chain.entry(chain).or_default().push(body);
        }
    }
    let mut found = BTreeSet::new();
    let mut seen = BTreeSet::new();
    let mut next = vec![(first.to_owned(), packets)];
    while let Some((chain, packets)) = next.pop() {
        if !seen.insert((chain.clone(), packets)) {
            continue;
        }
        for rule in by_chain.get(&chain).into_iter().flatten() {
            let rule = expressions(rule);
            let matched = Packets {
                version: checked_version(&rule).unwrap_or(packets.version),
                has_new_clients: packets.has_new_clients && !outcome.misses_new_clients(&rule),
            };
            found.extend(outcome.may_follow(&rule).then_some(matched));
            let targets = rule.iter().filter_map(Expression::jumps_to);
            next.extend(targets.map(|chain| (chain, matched)));
        }
    }
    found
}

/// Recognises `ct state` with a list that lacks `new`.
fn is_for_old_connections(rule: &[Expression<'_>]) -> bool {
    rule.array_windows().any(|[load, mask, compare]| {
        let states = attr(mask.data, BITWISE_MASK).and_then(values::get_bytes);
        let states = states.and_then(|bytes| bytes.try_into().ok());
        load.name == "ct"
            && load.number(CT_KEY) == Some(CT_STATE)
            && mask.name == "bitwise"
            && states.is_some_and(|bytes| u32::from_ne_bytes(bytes) & STATE_NEW == 0)
            && compare.number(CMP_OP) != Some(CMP_EQ)
    })
}

/// Recognises `ct state` with a set or a verdict map, which as a rule are about established connections.
fn looks_up_state(rule: &[Expression<'_>]) -> bool {
    rule.array_windows().any(|[load, test]| {
        load.name == "ct" && load.number(CT_KEY) == Some(CT_STATE) && test.name == "lookup"
    })
}

fn is_from_our_bridge(rule: &[Expression<'_>]) -> bool {
    rule.array_windows().any(|[load, test]| {
        let name = compared_bytes(test).unwrap_or_default();
        load.name == "meta"
            && load.number(META_KEY) == Some(META_IIFNAME)
            && (name.starts_with(b"docker") || name.starts_with(b"br-"))
    })
}

/// Returns the expression that tests `ip6 daddr`.
fn ipv6_destination_test<'r, 'a>(rule: &'r [Expression<'a>]) -> Option<&'r Expression<'a>> {
    let is_load = |e: &Expression<'_>| {
        e.name == "payload"
            && e.number(PAYLOAD_BASE) == Some(NETWORK)
            && e.number(PAYLOAD_OFFSET) == Some(IPV6_DESTINATION)
    };
    let mut after_load = rule.iter().skip_while(|e| !is_load(e)).skip(1);
    after_load.find(|e| e.name != "bitwise")
}

/// Whether this tests that a value is in a set.
fn is_set_test(test: &Expression<'_>) -> bool {
    let is_negated = test.number(LOOKUP_FLAGS).unwrap_or(0) != 0;
    test.name == "lookup" && !is_negated && test.number(LOOKUP_DREG).is_none()
}

/// The value of a test for equality.
fn compared_bytes<'a>(test: &Expression<'a>) -> Option<&'a [u8]> {
    if test.name != "cmp" || test.number(CMP_OP) != Some(CMP_EQ) {
        return None;
    }
    values::get_bytes(attr(test.data, CMP_DATA)?)
}

/// In a table for both families, `nft` checks the version before each use of a packet's address. A connection's addresses imply it.
fn checked_version(rule: &[Expression<'_>]) -> Option<Version> {
    rule.array_windows()
        .find_map(|[load, compare]| match load.name.as_str() {
            "ct" => match load.number(CT_KEY)? {
                CT_SRC_IP | CT_DST_IP => Some(Version::Four),
                CT_SRC_IP6 | CT_DST_IP6 => Some(Version::Six),
                _ => None,
            },
            "meta" if load.number(META_KEY) == Some(META_NFPROTO) => match compared_bytes(compare)?
            {
                [NFPROTO_IPV4] => Some(Version::Four),
                [NFPROTO_IPV6] => Some(Version::Six),
                _ => None,
            },
            _ => None,
        })
}
