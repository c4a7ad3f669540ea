//! `--firewall-policy=host`: the host's own input rules decide who reaches published ports.
//!
//! Packets to published ports are translated and forwarded, so they never pass the input rules, where firewalls such as ufw and
//! firewalld filter. With this option, the first packet of a connection is not translated at first and passes the input rules
//! like a packet to a service of the host. If they accept it, a chain after them copies it to a veth pair that leads back
//! into the host, and there it is translated. Later packets of the connection are translated at once.
//!
//! ```text
//!   client ──► prerouting ──► input: the host's rules ──► input: `gate` copies it to pontoon-out
//!   pontoon-in ──► prerouting: translate ──► forward ──► container
//! ```
//! No process takes part, and the container sees the client's address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use netstate::nft::{BaseKind, Field, Hook, Statement, Value, Verdict};
use netstate::{Link, LinkKind, Mac, Ns, Route, Row, VethPeer};

use super::sets::INTERNAL;
use crate::nftables::{DROP, IpTable, PortMap, RETURN, base, differs, equals, in_set};
use crate::rows::{link, sysctl};

const GATE: &str = "gate";
const ADMIT: &str = "admit";
/// After all other input rules, which firewalls place at priority 0, 10 or 50.
const AFTER_INPUT_RULES: i32 = 300;

const VETH_OUT: &str = "pontoon-out";
const VETH_IN: &str = "pontoon-in";
const VETH_IN_MAC: Mac = Mac([0x02, 0x42, 0, 0, 0, 8]);
/// From the prefix of RFC 7335, which is for addresses that only this host knows.
const VETH_IN_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 6);

/// The next hop that packets are copied to: addresses that are reserved and belong to nobody (RFC 7600, RFC 6666).
fn next_hop(v6: bool) -> IpAddr {
    match v6 {
        false => Ipv4Addr::new(192, 0, 0, 8).into(),
        true => Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 8).into(),
    }
}

/// The first rule of chain `prerouting`: leaves packets untranslated until the input rules have accepted them.
pub(super) fn translate_accepted_only() -> Vec<Statement> {
    vec![
        differs(Field::IifName, Value::Ifname(VETH_IN.into())),
        RETURN,
    ]
}

pub(super) fn rows(table: &IpTable) -> Vec<Row> {
    let after_input_rules = base(BaseKind::Filter, Hook::Input, AFTER_INPUT_RULES);
    let mut rows = table.base_chain(GATE, after_input_rules, find_published(table));
    rows.extend(table.chain(ADMIT, send_again(table.v6)));
    rows.extend(veth_rows(table.v6));
    rows
}

/// Finds packets to published ports among those that the input rules accepted.
fn find_published(table: &IpTable) -> Vec<Vec<Statement>> {
    let from_veth = equals(Field::IifName, Value::Ifname(VETH_IN.into()));
    let mut rules = vec![
        vec![from_veth, RETURN],
        vec![Statement::CtEstablishedRelated, RETURN],
    ];
    let admit = || Statement::Verdict(Verdict::Goto(ADMIT.into()));
    let maps = [PortMap::AtAddress, PortMap::AtAnyAddress, PortMap::Range];
    rules.extend(maps.map(|map| vec![in_set(&map.key(table), map.name()), admit()]));
    rules
}

/// Copies packets to the veth pair, except those from internal networks.
fn send_again(v6: bool) -> Vec<Vec<Statement>> {
    vec![
        vec![in_set(&[Field::IifName], INTERNAL), DROP],
        vec![Statement::Dup(next_hop(v6)), DROP],
    ]
}

fn veth_rows(v6: bool) -> Vec<Row> {
    let peer = VethPeer {
        ns: Ns::Host,
        name: VETH_IN.into(),
        mac: Some(VETH_IN_MAC),
    };
    let ip = next_hop(v6);
    let mut rows = vec![
        Row::Link(Link {
            // Fits the largest packet that any interface can bring.
            mtu: Some(65535),
            ..link(&Ns::Host, VETH_OUT, LinkKind::Veth { peer })
        }),
        Row::Route(Route {
            ns: Ns::Host,
            dst: ip.into(),
            via: None,
            link: VETH_OUT.into(),
            table: None,
            onlink: false,
        }),
        Row::Neighbour {
            ns: Ns::Host,
            link: VETH_OUT.into(),
            ip,
            mac: VETH_IN_MAC,
        },
    ];
    if !v6 {
        // The way back to the client is another interface, so only the loose reverse path filter accepts these packets.
        // Loose (2) wins over a strict `all` (1), because the kernel takes the larger value. The filter needs an address on the
        // interface.
        let key = format!("net/ipv4/conf/{VETH_IN}/rp_filter");
        rows.push(sysctl(&Ns::Host, key, "2"));
        rows.push(Row::Address {
            ns: Ns::Host,
            link: VETH_IN.into(),
            address: IpAddr::from(VETH_IN_ADDRESS).into(),
        });
    }
    rows
}
