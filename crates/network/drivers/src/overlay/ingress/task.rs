//! A task on the ingress network: requests to a published port go to the port that the task listens on.

use std::net::IpAddr;

use cnm::driver::Host;
use cnm::model::{Endpoint, Mapping, Network};
use ipnet::IpNet;
use netstate::nft::{BaseKind, Field, Hook, Statement, Type, Value};
use netstate::{Ns, Row};

use super::return_path;
use super::sandbox::ingress_table;
use crate::nftables::{
    ACCEPT, DROP, IpTable, PortMap, base, equals, in_set, in_subnet, merge_ranges, not_in_subnet,
    port_entries, priority, protocol_number,
};

/// The table for requests with a source address from the ingress network. All others are in the
/// [routing mesh's table](super::sandbox::TABLE).
const FROM_INGRESS_TABLE: &str = "pontoon-mesh-near";
/// The table for requests that the task's own host sends past the ingress sandbox.
const DIRECT_TABLE: &str = "pontoon-mesh-direct";
/// Protocols and ports that the task listens on.
const LISTENING: &str = "targets";

/// `own`: one of the task's addresses on the ingress network.
///
/// `answers`: the source address of the task's packets to clients. `None` if the host cannot send answers back through the
/// ingress sandbox that the request came from; then the sandbox masquerades all requests.
pub fn rows(
    network: &Network,
    endpoint: &Endpoint,
    own: IpAddr,
    ports: &[Mapping],
    answers: Option<IpAddr>,
    ns: &Ns,
) -> Vec<Row> {
    let Some((_, pool)) = network.pool_of(&own) else {
        return Vec::new();
    };
    let table = ingress_table(ns, own.is_ipv6());
    let incoming = equals(Field::IifName, Value::Ifname(endpoint.ifname.clone()));
    let from_ingress = [incoming.clone(), in_subnet(table.saddr, pool.subnet)];
    let from_client = [incoming.clone(), not_in_subnet(table.saddr, pool.subnet)];

    let from_ingress_table = IpTable::new(ns.clone(), FROM_INGRESS_TABLE, table.v6);
    let mut rows = translation_rows(
        &from_ingress_table,
        &from_ingress,
        ports,
        own,
        priority::DSTNAT,
    );
    rows.extend(filter_rows(&table, &incoming, ports));
    if let Some(answers) = answers
        && let Some(return_path) = return_path::rows(network, endpoint, &table, &from_client)
    {
        // A socket that is bound to no address answers from `answers`. Requests have to arrive there, or the connection
        // table would not recognize the answer.
        rows.extend(translation_rows(
            &table,
            &from_client,
            ports,
            answers,
            priority::DSTNAT,
        ));
        rows.extend(return_path);
    }
    rows
}

/// `own`: one of the addresses of `gateway`, the task's endpoint on `docker_gwbridge`.
pub fn direct_rows(
    bridge: &Network,
    gateway: &Endpoint,
    own: IpAddr,
    ports: &[Mapping],
    ns: &Ns,
    host: &Host,
) -> Vec<Row> {
    let v6 = own.is_ipv6();
    let mut rows = Vec::new();
    if let Some(via) = bridge.pool_of(&own).and_then(|(_, pool)| pool.gateway) {
        let has_fib = !host.unsupported.fib[usize::from(v6)];
        rows = return_path::direct_rows(&ingress_table(ns, v6), &gateway.ifname, via, has_fib);
    }
    if ports.iter().any(|port| port.host_port != Some(port.target)) {
        let table = IpTable::new(ns.clone(), DIRECT_TABLE, v6);
        let incoming = equals(Field::IifName, Value::Ifname(gateway.ifname.clone()));
        rows.extend(translation_rows(
            &table,
            &[incoming],
            ports,
            own,
            priority::DSTNAT,
        ));
    }
    rows
}

/// Leads datagrams from a client in the subnet of `other`, which is the task's address on another link, to that address.
/// A socket that is bound to no address answers this client from there.
pub fn overlapping_client_rows(link: &str, other: IpNet, ports: &[Mapping], ns: &Ns) -> Vec<Row> {
    let udp = Vec::from_iter(ports.iter().filter(|port| port.protocol == "udp").cloned());
    if udp.is_empty() {
        return Vec::new();
    }
    let to = other.addr();
    let name = format!("pontoon-mesh-{link}-{to}").replace(':', "_");
    let table = IpTable::new(ns.clone(), &name, to.is_ipv6());
    let condition = [
        equals(Field::IifName, Value::Ifname(link.into())),
        in_subnet(table.saddr, other.trunc()),
    ];
    translation_rows(&table, &condition, &udp, to, priority::DSTNAT - 1)
}

/// Translates requests that match `condition` to the task's ports at the address `to`.
fn translation_rows(
    table: &IpTable,
    condition: &[Statement],
    ports: &[Mapping],
    to: IpAddr,
    priority: i32,
) -> Vec<Row> {
    let mut maps = vec![PortMap::AtAddress];
    if ports.iter().any(|port| port.count > 1) {
        maps.extend([PortMap::ShiftedRange, PortMap::Range]);
    }
    let mut rows = vec![Row::NftTable(table.table.clone())];
    rows.extend(maps.iter().map(|map| map.definition(table)));
    rows.extend(ports.iter().flat_map(|port| port_entries(table, port, to)));
    let rules = maps
        .iter()
        .map(|map| [condition, &[map.translate(table)]].concat());
    let before_routing = base(BaseKind::Nat, Hook::Prerouting, priority);
    rows.extend(table.base_chain("in", before_routing, rules.collect()));
    rows
}

/// Opens only the published ports to the ingress network, which the task shares with those of all other services.
fn filter_rows(table: &IpTable, incoming: &Statement, ports: &[Mapping]) -> Vec<Row> {
    let mut rows = vec![
        Row::NftTable(table.table.clone()),
        table.interval_set(LISTENING, vec![Type::Protocol, Type::Port]),
    ];
    // Two published ports may lead to the same port of the task.
    let ranges = ports
        .iter()
        .map(|p| (protocol_number(&p.protocol), p.target, p.last_target()));
    for (protocol, first, last) in merge_ranges(ranges.collect()) {
        let key = |port| vec![Value::Protocol(protocol), Value::Port(port)];
        rows.push(table.interval(LISTENING, key(first), key(last)));
    }
    let is_listening = in_set(&[Field::L4Proto, Field::ThDport], LISTENING);
    let is_icmp = equals(Field::L4Proto, Value::Protocol(table.icmp));
    let rules = vec![
        vec![incoming.clone(), is_listening, ACCEPT],
        vec![incoming.clone(), Statement::CtEstablishedRelated, ACCEPT],
        vec![incoming.clone(), is_icmp, ACCEPT],
        vec![incoming.clone(), DROP],
    ];
    let input = base(BaseKind::Filter, Hook::Input, priority::FILTER);
    rows.extend(table.base_chain("for", input, rules));
    rows
}
