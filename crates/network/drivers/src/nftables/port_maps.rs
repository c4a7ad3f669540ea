//! Maps from published ports to containers, which rules use to translate destinations (DNAT).
//!
//! ```text
//!   ports_at   host address, protocol, port            ─► container address, port
//!   ports      protocol, port, at any host address     ─► container address, port
//!   shifts     host addresses, protocol, port range    ─► a chain that translates to other ports of the container
//!   ranges     host addresses, protocol, port range    ─► container address; has the ranges of `shifts` too
//! ```
//! A range takes one entry, however many ports it has.

use std::net::IpAddr;

use cnm::model::Mapping;
use netstate::Row;
use netstate::nft::{Field, Statement, Type, Value, Verdict};

use super::port_ranges::{Shift, shifts};
use super::statements::{equals, port_key, protocol_number};
use super::table::IpTable;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortMap {
    AtAddress,
    AtAnyAddress,
    Range,
    ShiftedRange,
}

impl PortMap {
    /// All maps, in the order in which rules try them.
    pub const ALL: [Self; 4] = [
        Self::AtAddress,
        Self::AtAnyAddress,
        Self::ShiftedRange,
        Self::Range,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::AtAddress => "ports_at",
            Self::AtAnyAddress => "ports",
            Self::Range => "ranges",
            Self::ShiftedRange => "shifts",
        }
    }

    /// The packet fields that make up a key.
    pub fn key(self, table: &IpTable) -> Vec<Field> {
        match self {
            Self::AtAnyAddress => vec![Field::L4Proto, Field::ThDport],
            Self::AtAddress => table.destination(),
            Self::Range | Self::ShiftedRange => table.destination_in_ranges(),
        }
    }

    /// The row that defines the map.
    pub fn definition(self, table: &IpTable) -> Row {
        let (name, key) = (self.name(), table.destination_types());
        let address = table.address;
        match self {
            Self::AtAddress => table.map(name, key, vec![address, Type::Port]),
            Self::AtAnyAddress => {
                let key = vec![Type::Protocol, Type::Port];
                table.map(name, key, vec![address, Type::Port])
            }
            Self::Range => table.interval_map(name, key, vec![address]),
            Self::ShiftedRange => table.interval_map(name, key, vec![Type::Verdict]),
        }
    }

    /// The statement that translates a packet's destination if the map has an entry for it.
    pub fn translate(self, table: &IpTable) -> Statement {
        let (key, map) = (self.key(table), self.name().into());
        if self == Self::ShiftedRange {
            Statement::Vmap { key, map }
        } else {
            Statement::DnatMap { key, map }
        }
    }
}

/// Entries that map a published port, or a range of them, to `container`.
pub fn port_entries(table: &IpTable, port: &Mapping, container: IpAddr) -> Vec<Row> {
    let host_ip = port.host_ip;
    if port.count > 1 {
        let highest = match host_ip {
            IpAddr::V4(ip) if ip.is_unspecified() => [0xff; 4].into(),
            IpAddr::V6(ip) if ip.is_unspecified() => [0xff; 16].into(),
            ip => ip,
        };
        return port_entries_at(table, port, (host_ip, highest), container);
    }
    let Some(host_port) = port.host_port else {
        return Vec::new();
    };
    let key = port_key(&port.protocol, host_port);
    let (map, key) = match host_ip.is_unspecified() {
        true => (PortMap::AtAnyAddress, key),
        false => (PortMap::AtAddress, [vec![Value::Ip(host_ip)], key].concat()),
    };
    let target = vec![Value::Ip(container), Value::Port(port.target)];
    vec![table.entry(map.name(), key, target)]
}

/// Entries for published ports at all host addresses from `lowest` to `highest`.
pub fn port_entries_at(
    table: &IpTable,
    port: &Mapping,
    (lowest, highest): (IpAddr, IpAddr),
    container: IpAddr,
) -> Vec<Row> {
    let Some((first, last)) = port.host_ports() else {
        return Vec::new();
    };
    let protocol = Value::Protocol(protocol_number(&port.protocol));
    let entry = |map: PortMap, (first, last), data| {
        let key = |ip, port| vec![Value::Ip(ip), protocol.clone(), Value::Port(port)];
        table.interval_entry(map.name(), key(lowest, first), key(highest, last), data)
    };
    let mut rows = vec![entry(
        PortMap::Range,
        (first, last),
        vec![Value::Ip(container)],
    )];
    if first == port.target {
        return rows;
    }
    // Not a map to port ranges: `nft` could not load that from its own listing.
    for Shift { ports, into } in shifts(first, port.target, port.count) {
        let name =
            format!("shift-{}-{container}-{}-{}", port.protocol, into.0, into.1).replace(':', "_");
        let shift = Statement::DnatShifted {
            to: container,
            ports: into.into(),
        };
        rows.extend(table.chain(
            &name,
            vec![vec![equals(Field::L4Proto, protocol.clone()), shift]],
        ));
        rows.push(entry(
            PortMap::ShiftedRange,
            ports,
            vec![Value::Verdict(Verdict::Goto(name))],
        ));
    }
    rows
}
