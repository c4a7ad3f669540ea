//! Sets and maps of the firewall's table. Networks and endpoints add elements.
//!
//! No name may be a keyword of `nft`, which could not load its own listing then.

use netstate::nft::Type;
use netstate::{Ns, Row};

use crate::nftables::{IpTable, PortMap};

/// All bridges, internal ones included.
pub(super) const BRIDGES: &str = "bridges";
pub(super) const INTERNAL: &str = "internal";
/// Pairs (bridge, same bridge) where containers may reach each other.
pub(super) const SAME_BRIDGE: &str = "same_bridge";
/// Bridges in gateway mode `routed`.
pub(super) const ROUTED: &str = "routed";
/// Pairs (interface of the host, bridge): published ports are open from there at the containers' own addresses.
pub(super) const TRUSTED: &str = "trusted";
/// Interface of the host, source and destination: flannel's other hosts, and this host's subnet.
pub(super) const FLANNEL: &str = "flannel";
/// Bridges in gateway mode `nat-unprotected`.
pub(super) const UNPROTECTED: &str = "unprotected";
/// Pairs (source, destination): translated connections between them get the host's address as their source.
pub(super) const HAIRPIN: &str = "hairpin";
/// Containers that see the host's address instead of those of the host's other containers.
pub(super) const CONCEALED: &str = "concealed";
/// The subnets of the ingress network.
pub(super) const INGRESS: &str = "ingress_subnets";
/// Subnets whose packets get the address of the outgoing interface as their source.
pub(super) const MASQUERADE: &str = "masqueraded";
/// Subnets whose packets get an address from the network's options as their source.
pub(super) const SNAT: &str = "snat_sources";
/// Legacy links: client address, then address, protocol and port of the linked container.
pub(super) const LINKS: &str = "links";
/// Published ports: container address, protocol and port.
pub(crate) const PUBLISHED: &str = "published";
pub(crate) const PUBLISHED_RANGES: &str = "published_ranges";

/// The table of all bridge networks, for one IP family.
pub(crate) fn host_table(v6: bool) -> IpTable {
    IpTable::new(Ns::Host, "pontoon", v6)
}

pub(super) fn bridges(table: &IpTable) -> Row {
    table.set(BRIDGES, vec![Type::Ifname])
}

pub(super) fn flannel(table: &IpTable) -> Row {
    table.interval_set(FLANNEL, vec![Type::Ifname, table.address, table.address])
}

pub(super) fn ingress(table: &IpTable) -> Row {
    table.interval_set(INGRESS, vec![table.address])
}

pub(super) fn definitions(table: &IpTable) -> Vec<Row> {
    let interface = || vec![Type::Ifname];
    let interfaces = || vec![Type::Ifname, Type::Ifname];
    let address = || vec![table.address];
    let port = || table.destination_types();
    let mut rows = vec![
        bridges(table),
        table.set(INTERNAL, interface()),
        table.set(SAME_BRIDGE, interfaces()),
        table.set(ROUTED, interface()),
        table.set(TRUSTED, interfaces()),
        flannel(table),
        table.set(UNPROTECTED, interface()),
        table.interval_set(HAIRPIN, [address(), address()].concat()),
        table.set(CONCEALED, address()),
        table.interval_set(MASQUERADE, address()),
        table.interval_map(SNAT, address(), address()),
        table.set(LINKS, [address(), port()].concat()),
        table.set(PUBLISHED, port()),
        table.interval_set(PUBLISHED_RANGES, port()),
    ];
    let maps = [
        PortMap::AtAnyAddress,
        PortMap::AtAddress,
        PortMap::Range,
        PortMap::ShiftedRange,
    ];
    rows.extend(maps.map(|map| map.definition(table)));
    rows
}
