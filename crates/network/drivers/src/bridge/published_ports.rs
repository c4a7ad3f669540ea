//! Published ports. A port, or a range of ports, is an entry in a map that translates it and an element in a set of ports
//! that the firewall accepts.

use cnm::model::{Endpoint, Mapping};
use ipnet::IpNet;
use netstate::Row;
use netstate::nft::Value;

use super::firewall::{PUBLISHED, PUBLISHED_RANGES, host_table};
use crate::nftables::{IpTable, merge_ranges, port_entries, port_entries_at, protocol_number};

pub(super) fn rows(to: &Endpoint, ports: &[Mapping]) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut ranges = Vec::new();
    for port in ports {
        let v6 = port.host_ip.is_ipv6();
        let Some(container) = to.address(v6) else {
            continue;
        };
        let table = host_table(v6);
        let container = container.addr();
        rows.extend(port_entries(&table, port, container));
        let key = (container, protocol_number(&port.protocol));
        match port.count {
            1 => rows.push(table.element(PUBLISHED, published(key, port.target))),
            _ => ranges.push((key, port.target, port.last_target())),
        }
    }
    let ranges = merge_ranges(ranges).into_iter();
    rows.extend(ranges.map(|range| published_range(&host_table(range.0.0.is_ipv6()), range)));
    // Two host ports may lead to the same container port.
    rows.sort();
    rows.dedup();
    rows
}

/// Publishes a port, or a range of them, at those addresses of the host only that are in `subnet`.
pub(super) fn rows_within(to: &Endpoint, port: &Mapping, subnet: &IpNet) -> Vec<Row> {
    let table = host_table(subnet.addr().is_ipv6());
    let Some(container) = to.address(table.v6) else {
        return Vec::new();
    };
    let container = container.addr();
    let addresses = (subnet.network(), subnet.broadcast());
    let mut rows = port_entries_at(&table, port, addresses, container);
    if !rows.is_empty() {
        let key = (container, protocol_number(&port.protocol));
        let range = (key, port.target, port.last_target());
        rows.push(published_range(&table, range));
    }
    rows
}

/// Container address and protocol number.
type Key = (std::net::IpAddr, u8);

fn published((container, protocol): Key, port: u16) -> Vec<Value> {
    vec![
        Value::Ip(container),
        Value::Protocol(protocol),
        Value::Port(port),
    ]
}

fn published_range(table: &IpTable, (key, first, last): (Key, u16, u16)) -> Row {
    table.interval(
        PUBLISHED_RANGES,
        published(key, first),
        published(key, last),
    )
}
