//! Addresses that containers give themselves, as keepalived does. They need ARP and neighbour discovery between the hosts.
//!
//! A VXLAN device answers for the addresses in its neighbour entries, and swallows all other ARP packets and neighbour
//! solicitations. So on a network with multicast, those about other addresses pass it under another EtherType, and get theirs
//! back on the other hosts. The addresses of containers and services are still answered for without a broadcast.

use std::net::IpAddr;

use cnm::driver::Host;
use cnm::model::Network;
use netstate::Row;
use netstate::nft::{
    Base, BaseKind, Element, Family, Field, Hook, Set, Statement, Table, Type, Value,
};

use super::segments::{self, Segment, namespace};
use crate::nftables::{base, chain_rows, differs, equals, not_in_set, priority};
use crate::options;

/// EtherTypes: the real one, and one that IEEE 802 leaves for local use.
const ARP: [u16; 2] = [0x0806, 0x88b5];
const IPV6: [u16; 2] = [0x86dd, 0x88b6];
const ARP_REPLY: u16 = 2;
const ICMPV6: u8 = 58;
const NEIGHBOUR_SOLICITATION: u8 = 135;
/// The sets of addresses that Pontoon has given out, for IPv4 and IPv6.
const KNOWN: [&str; 2] = ["known", "known6"];

/// `None` if the network has no floating addresses.
fn table(network: &Network, host: &Host) -> Option<Table> {
    (host.egress_chains && options::multicasts(network)).then(|| Table {
        ns: namespace(network),
        family: Family::Netdev,
        name: "pontoon-floating".into(),
    })
}

pub fn network_rows(network: &Network, host: &Host) -> Vec<Row> {
    let Some(table) = table(network, host) else {
        return Vec::new();
    };
    let mut rows = vec![Row::NftTable(table.clone())];
    for (name, address) in KNOWN.into_iter().zip([Type::Ipv4, Type::Ipv6]) {
        rows.push(Row::NftSet(Set {
            table: table.clone(),
            name: name.into(),
            key: vec![address],
            data: None,
            interval: false,
            timeout: None,
        }));
    }
    rows.extend(segments::all(network).flat_map(|segment| chains(&table, segment, host)));
    let gateways = network.pools.iter().filter_map(|pool| pool.gateway);
    rows.extend(gateways.filter_map(|gateway| known_row(network, gateway, host)));
    rows
}

/// Keeps questions for an address on this host.
pub fn known_row(network: &Network, address: IpAddr, host: &Host) -> Option<Row> {
    Some(Row::NftElement(Element {
        table: table(network, host)?,
        set: KNOWN[usize::from(address.is_ipv6())].into(),
        key: vec![Value::Ip(address)],
        key_end: None,
        data: None,
    }))
}

fn chains(table: &Table, segment: Segment, host: &Host) -> Vec<Row> {
    let is = |ether_type| equals(Field::EtherType, Value::Port(ether_type));
    let set = |ether_type| Statement::Rewrite {
        field: Field::EtherType,
        to: Value::Port(ether_type),
    };
    // The bridges of all hosts have the gateway's address, so they must not claim it elsewhere.
    let from_container = differs(Field::EtherSaddr, Value::Mac(segment.bridge_mac(host.vtep)));
    let leaving = vec![
        vec![
            is(ARP[0]),
            from_container.clone(),
            not_in_set(&[Field::ArpTarget], KNOWN[0]),
            set(ARP[1]),
        ],
        vec![
            is(ARP[0]),
            from_container.clone(),
            equals(Field::ArpOperation, Value::Port(ARP_REPLY)),
            set(ARP[1]),
        ],
        vec![
            equals(Field::Ip6NextHeader, Value::Protocol(ICMPV6)),
            equals(Field::Icmp6Type, Value::Protocol(NEIGHBOUR_SOLICITATION)),
            from_container,
            not_in_set(&[Field::NdpTarget], KNOWN[1]),
            set(IPV6[1]),
        ],
    ];
    let arriving = [ARP, IPV6].map(|[real, local]| vec![is(local), set(real)]);
    let vxlan = segment.vxlan();
    let chain = |name, hook, rules| {
        let base = Base {
            device: Some(vxlan.clone()),
            ..base(BaseKind::Filter, hook, priority::FILTER)
        };
        chain_rows(table, &format!("{name}-{vxlan}"), Some(base), rules)
    };
    let from = chain("from", Hook::Ingress, arriving.into());
    [chain("to", Hook::Egress, leaving), from].concat()
}
