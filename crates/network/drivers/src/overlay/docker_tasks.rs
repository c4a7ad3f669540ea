//! [Routes](super::service_address) the connections of self-managed containers to tasks on Docker's nodes.
//!
//! These tasks take no packets to their service's address. So the network's namespace translates their share of the connections with
//! conntrack, and has to see the answers:
//!
//! ```text
//!   bridge: prerouting   packets between such a client and a container of Docker's are routed, not bridged
//!   ip: to_docker        draws one of the service's slots; those of Docker's tasks have an entry, and the others take the route
//! ```
//! Docker's nodes announce no IPv6 addresses, so all this is for IPv4.

use std::net::IpAddr;

use cnm::driver::Host;
use cnm::model::{Endpoint, Network, Service};
use netstate::nft::{BaseKind, Distribution, Field, Hook, Statement, Type, Value, Verdict};
use netstate::{BalancePolicy, Row, docker_macs};
use peers::RemoteEndpoint;

use super::routed_flows::{self, CLIENTS, router_rows};
use super::segments;
use crate::nftables::{IpTable, base, equals, in_set, priority, protocol_number};

/// The addresses of Docker's containers.
const ADDRESSES: &str = "docker_addresses";
/// The chain of each service that has such tasks.
const SERVICES: &str = "docker_services";
/// The tasks by service and slot.
const TASKS: &str = "docker_tasks";

/// The tables of the families `ip` and `bridge`, with the rows that define their sets.
fn tables(network: &Network, host: &Host) -> Option<(IpTable, IpTable, Vec<Row>)> {
    let (routed, _) = routed_flows::table(network, host, false)?;
    if !host.bridge_chains || host.unsupported.payload_writes {
        return None;
    }
    let ns = &routed.table.ns;
    let macs = docker_macs(ns);
    let bridged = IpTable {
        table: macs.table.clone(),
        ..IpTable::new(ns.clone(), "", false)
    };
    let rows = vec![
        Row::NftTable(bridged.table.clone()),
        Row::NftSet(macs),
        bridged.set(ADDRESSES, vec![Type::Ipv4]),
        routed.map(SERVICES, vec![Type::Ipv4], vec![Type::Verdict]),
        routed.map(TASKS, vec![Type::Ipv4, Type::Mark], vec![Type::Ipv4]),
    ];
    Some((routed, bridged, rows))
}

/// Whether this host can lead clients to Docker's tasks.
pub fn is_supported(network: &Network, host: &Host) -> bool {
    tables(network, host).is_some()
}

pub fn client_rows(network: &Network, client: &Endpoint, host: &Host) -> Vec<Row> {
    let (Some((routed, bridged, mut rows)), Some(own)) = (tables(network, host), client.ipv4)
    else {
        return Vec::new();
    };
    let Some(segment) = segments::of_address(network, own.addr()) else {
        return Vec::new();
    };
    let own = Value::Ip(own.addr());
    let clients = format!("{CLIENTS}_{}", segment.bridge());
    rows.extend([
        routed.element(CLIENTS, vec![own.clone()]),
        bridged.set(&clients, vec![Type::Mac, Type::Ipv4]),
        bridged.element(&clients, vec![Value::Mac(client.mac), own]),
    ]);
    rows.extend(router_rows(&routed.table.ns, &segment.bridge(), false));
    let choose = vec![
        in_set(&[routed.saddr], CLIENTS),
        Statement::Vmap {
            key: vec![routed.daddr],
            map: SERVICES.into(),
        },
    ];
    let nat = base(BaseKind::Nat, Hook::Prerouting, priority::DSTNAT);
    rows.extend(routed.base_chain("to_docker", nat, vec![choose]));

    let macs = docker_macs(&routed.table.ns).name;
    let request = vec![
        in_set(&[Field::EtherSaddr, Field::IpSaddr], &clients),
        in_set(&[Field::EtherDaddr], &macs),
        in_set(&[Field::IpDaddr], ADDRESSES),
    ];
    let answer = vec![
        in_set(&[Field::EtherDaddr, Field::IpDaddr], &clients),
        in_set(&[Field::IpSaddr], ADDRESSES),
    ];
    let route = format!("route_{}", segment.bridge());
    let goto = vec![Statement::Verdict(Verdict::Goto(route.clone()))];
    let rules = [request, answer].map(|matches| [matches, goto.clone()].concat());
    let first = base(BaseKind::Filter, Hook::Prerouting, priority::RAW);
    rows.extend(bridged.base_chain(&segment.bridge(), first, rules.into()));
    // Other protocols, such as VRRP, must not pass a router.
    let protocols = ["tcp", "udp", "sctp"].map(protocol_number);
    let to_router = protocols.into_iter().chain([routed.icmp]).map(|protocol| {
        vec![
            equals(Field::IpProtocol, Value::Protocol(protocol)),
            Statement::ForThisHost,
            Statement::Rewrite {
                field: Field::EtherDaddr,
                to: Value::Mac(segment.bridge_mac(host.vtep)),
            },
        ]
    });
    rows.extend(bridged.chain(&route, to_router.collect()));
    rows
}

pub fn peer_rows(
    network: &Network,
    peer: &RemoteEndpoint,
    address: IpAddr,
    host: &Host,
) -> Vec<Row> {
    if !peer.runs_docker || !address.is_ipv4() {
        return Vec::new();
    }
    let Some((routed, bridged, mut rows)) = tables(network, host) else {
        return Vec::new();
    };
    let macs = docker_macs(&routed.table.ns).name;
    rows.extend([
        bridged.element(&macs, vec![Value::Mac(peer.mac)]),
        bridged.element(ADDRESSES, vec![Value::Ip(address)]),
    ]);
    rows
}

/// `slots` has a task for each slot of the service.
pub fn service_rows(
    network: &Network,
    service: &Service,
    slots: &[IpAddr],
    host: &Host,
) -> Vec<Row> {
    if service.is_direct() || !service.address.is_ipv4() {
        return Vec::new();
    }
    let Some((routed, _, mut rows)) = tables(network, host) else {
        return Vec::new();
    };
    let (name, distribution) = if service.policy == BalancePolicy::Sticky {
        ("sticky", Distribution::Hash(routed.saddr))
    } else {
        ("any", Distribution::Random)
    };
    let chain = format!("{name}-{}", slots.len());
    let draw = Statement::DnatBalanced {
        key: vec![routed.daddr],
        distribution,
        targets: slots.len() as u32,
        map: TASKS.into(),
    };
    rows.extend(routed.chain(&chain, vec![vec![draw]]));
    let address = || Value::Ip(service.address);
    let jump = vec![Value::Verdict(Verdict::Jump(chain))];
    rows.push(routed.entry(SERVICES, vec![address()], jump));
    for (slot, task) in (0..).zip(slots) {
        if service.backends.get(task) == Some(&false) {
            let key = vec![address(), Value::Mark(slot)];
            rows.push(routed.entry(TASKS, key, vec![Value::Ip(*task)]));
        }
    }
    rows
}
