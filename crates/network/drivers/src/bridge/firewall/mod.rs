//! Firewall and NAT of bridge networks: table `pontoon` on the host, once for IPv4 and once for IPv6.
//!
//! The rules are the same for all networks. A network adds elements to sets, and so does a published port, so
//! packets pass the same number of rules however many networks there are.
//!
//! ```text
//!   raw                  drop packets from the network that have a loopback address
//!   prerouting, output   translate packets to published ports (DNAT)
//!   loopback             mark replies to the host's connections to 127.0.0.1 and ::1
//!   forward              the first match decides:
//!                          across an internal network's edge drop
//!                          established connection           accept
//!                          within a bridge                  accept
//!                          marked                           accept (--bridge-accept-fwmark)
//!                          translated                       accept published ports
//!                          between linked containers        accept
//!                          to a routed network              accept published ports and ICMP
//!                          between bridges                  drop
//!                          from a trusted interface         accept published ports
//!                          to an unprotected network        accept
//!                          from flannel's other hosts       accept
//!                          to any other bridge              drop
//!   transit              drop packets that are not containers', if Pontoon enabled forwarding
//!   postrouting          replace source addresses that the other side could not answer
//! ```
//!
//! Administrators can add tables of their own. A drop there is final, whatever is accepted here. To let packets in, a chain
//! with a priority below 0 can set the mark.

mod chains;
pub(super) mod hairpin;
pub(super) mod host_input_rules;
pub(super) mod local_tasks;
mod receive_again;
pub(super) mod relayed_clients;
mod sets;
pub(super) mod stranger_probes;
pub(super) mod transit;

use std::net::IpAddr;

use cnm::driver::{Firewall, Host};
use cnm::model::{Endpoint, Network};
use ipnet::IpNet;
use netstate::nft::Value;
use netstate::{HostFirewall, Row};

use super::settings::{GatewayMode, Settings, pools};
use crate::nftables::port_key;
use sets::{
    BRIDGES, CONCEALED, FLANNEL, HAIRPIN, INGRESS, INTERNAL, LINKS, MASQUERADE, ROUTED,
    SAME_BRIDGE, SNAT, TRUSTED, UNPROTECTED,
};
pub(super) use sets::{PUBLISHED, PUBLISHED_RANGES, host_table};

pub(super) fn network_rows(
    network: &Network,
    settings: &Settings,
    host: &Host,
    v6: bool,
) -> Vec<Row> {
    let table = host_table(v6);
    let bridge = || Value::Ifname(settings.bridge.clone());
    let mut rows = chains::rows(&table, host);
    rows.push(table.element(BRIDGES, vec![bridge()]));
    if settings.icc {
        rows.push(table.element(SAME_BRIDGE, vec![bridge(), bridge()]));
    }
    if network.internal {
        rows.extend(chains::internal_rows(&table));
        rows.push(table.element(INTERNAL, vec![bridge()]));
        return rows;
    }
    let mode = settings.mode(v6);
    match mode {
        GatewayMode::Routed => rows.push(table.element(ROUTED, vec![bridge()])),
        GatewayMode::Unprotected => rows.push(table.element(UNPROTECTED, vec![bridge()])),
        GatewayMode::Nat | GatewayMode::Isolated => {
            let trusted = settings.trusted.iter().cloned().map(Value::Ifname);
            rows.extend(trusted.map(|from| table.element(TRUSTED, vec![from, bridge()])));
        }
    }
    if v6
        && !host.unsupported.payload_writes
        && let Some(gateway) = pools(network, v6).find_map(|pool| pool.gateway)
    {
        rows.push(chains::loopback_reply_row(&table, bridge(), gateway));
    }
    for pool in pools(network, v6) {
        let first = Value::Ip(pool.subnet.network());
        let last = Value::Ip(pool.subnet.broadcast());
        let pair = |ip: &Value| vec![ip.clone(), ip.clone()];
        rows.push(table.interval(HAIRPIN, pair(&first), pair(&last)));
        if settings.masquerade && mode != GatewayMode::Routed {
            let (first, last) = (vec![first], vec![last]);
            rows.push(match settings.source(v6) {
                None => table.interval(MASQUERADE, first, last),
                Some(source) => table.interval_entry(SNAT, first, last, vec![Value::Ip(source)]),
            });
        }
    }
    rows
}

/// Says what the host's own firewall has to let pass. `accept`: `--firewall-accept`.
pub fn host_firewall(firewall: &Firewall, accept: bool) -> HostFirewall {
    let families = [false, true].into_iter().filter(|v6| firewall.is_on(*v6));
    let direct_routing = if firewall.direct || firewall.accept_mark.is_some() {
        vec![BRIDGES]
    } else {
        vec![ROUTED, UNPROTECTED, TRUSTED, FLANNEL]
    };
    HostFirewall {
        tables: families.map(|v6| host_table(v6).table).collect(),
        bridges: BRIDGES,
        direct_routing,
        accept,
    }
}

/// Opens all ports in `own`, this host's subnet of a flannel network, to the addresses `from` if
/// their packets arrive on `link`.
pub fn flannel_rows(link: &str, from: IpNet, own: IpNet) -> [Row; 3] {
    let table = host_table(own.addr().is_ipv6());
    let key = |from, to| vec![Value::Ifname(link.into()), Value::Ip(from), Value::Ip(to)];
    let first = key(from.network(), own.network());
    let last = key(from.broadcast(), own.broadcast());
    [
        Row::NftTable(table.table.clone()),
        sets::flannel(&table),
        table.interval(FLANNEL, first, last),
    ]
}

/// Makes `to` see the host's address when containers of this host, or clients in the subnets `from`, connect to its published
/// ports.
///
/// This is for the ingress sandbox, which passes requests on to other nodes: there, these addresses are unknown or belong
/// to somebody else.
pub(super) fn masquerade_rows(to: &Endpoint, from: &[IpNet]) -> Vec<Row> {
    let rows_for = |to: IpAddr| {
        let table = host_table(to.is_ipv6());
        let from = from.iter().filter(|f| f.addr().is_ipv6() == to.is_ipv6());
        let pair = |from| vec![Value::Ip(from), Value::Ip(to)];
        let mut rows = Vec::new();
        for subnet in from {
            let (first, last) = (subnet.network(), subnet.broadcast());
            rows.push(table.interval(HAIRPIN, pair(first), pair(last)));
            rows.push(table.interval(INGRESS, vec![Value::Ip(first)], vec![Value::Ip(last)]));
        }
        rows.push(table.element(CONCEALED, vec![Value::Ip(to)]));
        rows
    };
    to.addresses().flat_map(|a| rows_for(a.addr())).collect()
}

/// Lets `from` reach these ports of a container that it is linked to. Legacy links are IPv4 only.
pub(super) fn link_rows(from: &Endpoint, to: &Endpoint, ports: &[(String, u16)]) -> Vec<Row> {
    let (Some(from), Some(to)) = (from.ipv4, to.ipv4) else {
        return Vec::new();
    };
    let addresses = [Value::Ip(from.addr()), Value::Ip(to.addr())];
    let link = |(protocol, port): &(String, u16)| {
        let key = [&addresses[..], &port_key(protocol, *port)].concat();
        host_table(false).element(LINKS, key)
    };
    ports.iter().map(link).collect()
}
