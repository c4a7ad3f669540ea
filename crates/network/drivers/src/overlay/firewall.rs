//! The host's rules for VXLAN packets: they are not tracked, and only known hosts may send them.
//!
//! A VXLAN device takes packets from anybody, also from containers of other networks. The chain `senders` decides instead:
//!
//! 1. A host is known if it has an endpoint on any of this host's unencrypted overlay networks. In a swarm, every node has one on the
//!    ingress network, so the first packets of a container arrive even before it is announced.
//! 2. Networks with an endpoint on a Docker node accept any sender: such a node sends from whichever address its route has.
//! 3. Other packets for our networks are dropped. Those with another VNI belong to other software.

use cnm::driver::Host;
use cnm::model::Network;
use netstate::nft::{
    BaseKind, Element, Family, Field, Hook, Rule, Set, Statement, Table, Type, Value, Verdict,
};
use netstate::{Ns, Row, SPOOFED_MAC_MARK};
use peers::RemoteEndpoint;

use super::segments;
use crate::nftables::{
    ACCEPT, DROP, base, chain_rows, differs, equals, in_set, priority, protocol_number,
};

const SENDERS: &str = "senders";
const HOSTS: &str = "hosts";
const HOSTS_V6: &str = "hosts6";

/// The kinds of rules in the chain `senders`, in their order.
#[derive(Clone, Copy)]
enum Step {
    KnownHost = 1,
    SharedWithDocker,
    Stranger,
}

pub fn network_rows(network: &Network, port: u16, host: &Host) -> Vec<Row> {
    if !host.firewall.ipv4 {
        return Vec::new();
    }
    let chain = |name, hook, priority, action| {
        let rule = vec![
            equals(Field::L4Proto, Value::Protocol(protocol_number("udp"))),
            equals(Field::ThDport, Value::Port(port)),
            action,
        ];
        let base = base(BaseKind::Filter, hook, priority);
        chain_rows(&table(), name, Some(base), vec![rule])
    };
    let mut rows = vec![Row::NftTable(table())];
    // Every inner flow has an outer source port of its own, so a busy overlay would fill the connection table.
    for (name, hook) in [("in", Hook::Prerouting), ("out", Hook::Output)] {
        rows.extend(chain(name, hook, priority::RAW, Statement::Notrack));
    }
    rows.extend(vpn_rows(port, host));
    if !checks_senders(host) {
        return rows;
    }
    // At this hook, the kernel has put fragments together.
    let check = Statement::Verdict(Verdict::Jump(SENDERS.into()));
    rows.extend(chain("input", Hook::Input, priority::FILTER, check));
    rows.extend(chain_rows(&table(), SENDERS, None, Vec::new()));
    for (name, address, source) in [
        (HOSTS, Type::Ipv4, Field::IpSaddr),
        (HOSTS_V6, Type::Ipv6, Field::Ip6Saddr),
    ] {
        rows.push(Row::NftSet(Set {
            table: table(),
            name: name.into(),
            key: vec![address],
            data: None,
            interval: false,
            timeout: None,
        }));
        let not_spoofed = differs(Field::MetaMark, Value::Mark(SPOOFED_MAC_MARK));
        let body = vec![in_set(&[source], name), not_spoofed, ACCEPT];
        rows.push(rule(Step::KnownHost, body));
    }
    let drop = |vni| rule(Step::Stranger, vec![vni, Statement::Counter, DROP]);
    rows.extend(vnis(network).map(drop));
    rows
}

/// Keeps packets inside the VPN. Without its routes, they would take the default route in the clear.
fn vpn_rows(port: u16, host: &Host) -> Vec<Row> {
    let (Some(vpn), Some(source)) = (&host.vpn, host.tunnel_source) else {
        return Vec::new();
    };
    let field = if source.is_ipv6() {
        Field::Ip6Saddr
    } else {
        Field::IpSaddr
    };
    let rule = vec![
        equals(field, Value::Ip(source)),
        equals(Field::L4Proto, Value::Protocol(protocol_number("udp"))),
        equals(Field::ThDport, Value::Port(port)),
        differs(Field::OifName, Value::Ifname(vpn.clone())),
        Statement::Counter,
        DROP,
    ];
    let base = base(BaseKind::Filter, Hook::Postrouting, priority::FILTER);
    chain_rows(&table(), "vpn", Some(base), vec![rule])
}

/// Lets in the packets of a peer's host.
pub fn peer_rows(network: &Network, peer: &RemoteEndpoint, host: &Host) -> Vec<Row> {
    if !checks_senders(host) {
        return Vec::new();
    }
    let mut rows = vec![Row::NftElement(Element {
        table: table(),
        set: if peer.vtep.is_ipv6() { HOSTS_V6 } else { HOSTS }.into(),
        key: vec![Value::Ip(peer.vtep)],
        key_end: None,
        data: None,
    })];
    if peer.runs_docker {
        rows.extend(vnis(network).map(|vni| rule(Step::SharedWithDocker, vec![vni, ACCEPT])));
    }
    rows
}

fn checks_senders(host: &Host) -> bool {
    host.firewall.ipv4 && !host.firewall.any_vxlan_sender
}

fn vnis(network: &Network) -> impl Iterator<Item = Statement> {
    segments::all(network).map(|segment| Statement::MatchVni(segment.vni))
}

fn rule(step: Step, body: Vec<Statement>) -> Row {
    Row::NftRule(Rule {
        table: table(),
        chain: SENDERS.into(),
        order: step as u32,
        body,
    })
}

fn table() -> Table {
    Table {
        ns: Ns::Host,
        family: Family::Inet,
        name: "pontoon-overlay".into(),
    }
}
