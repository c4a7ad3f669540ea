//! The rows of the bridge driver, adapted to containers of another engine: only the host's side is ours.

use cnm::driver::{Driver, Firewall, Host, PublishesPorts};
use cnm::model::{Endpoint, Mapping, Network};
use drivers::{Bridge, Engine};
use netstate::nft::Unsupported;
use netstate::{LinkKind, Ns, OwnerRows, Row};

/// Marks our links, rules and tables. A Pontoon daemon may run on the same host: neither mark is a prefix of the other.
pub const MARK: &str = "plugin-pontoon";

pub(super) const DRIVER: Bridge = Bridge;

/// Returns the host's properties for the bridge driver.
pub(super) fn host() -> Host {
    Host {
        firewall: Firewall::default(),
        vtep: None,
        tunnel_source: None,
        vpn: None,
        vtep_ns: None,
        socket_balancing: false,
        fast_path: Err("the networks do not span hosts"),
        disabled_offload: None,
        kernel_esp: false,
        docker_esp: false,
        bridge_netfilter: false,
        egress_chains: false,
        bridge_chains: false,
        unsupported: Unsupported::default(),
        port_relay: false,
        default_binding: std::net::Ipv4Addr::UNSPECIFIED.into(),
    }
}

/// Returns the row that enables IPv4 forwarding, even before there is a network. If dockerd has to enable it, it also sets
/// the policy of the host's FORWARD chain to DROP, and no rule in another table can override that.
pub(super) fn host_rows() -> OwnerRows {
    ("host".into(), vec![Row::host_forwarding(false)])
}

/// Returns the rules that take the place of that policy.
pub(super) fn forwarding_restrictions() -> [Vec<Row>; 2] {
    let restrictions = drivers::forwarding_restrictions(&host().firewall, Engine::Other);
    restrictions.map(|rows| rows.into_iter().map(in_own_table).collect())
}

pub(super) fn network_rows(network: &Network, unsupported: Unsupported) -> OwnerRows {
    let host = Host {
        unsupported,
        ..host()
    };
    let rows = DRIVER.network_rows(network, &host);
    (
        format!("network/{}", network.id),
        rows.into_iter().map(in_own_table).collect(),
    )
}

/// `bridge_chains`: see [`Host::bridge_chains`].
pub(super) fn endpoint_rows(
    network: &Network,
    endpoint: &Endpoint,
    bridge_chains: bool,
) -> OwnerRows {
    let sandbox = Ns::Named(endpoint.id.clone());
    let ports: &[Mapping] = match &endpoint.joined {
        Some(joined) => &joined.ports,
        None => &[],
    };
    let rows = if ports.is_empty() {
        DRIVER.endpoint_rows(network, endpoint, &sandbox)
    } else {
        let host = Host {
            bridge_chains,
            ..host()
        };
        DRIVER.publishing_endpoint_rows(network, endpoint, &sandbox, &host)
    };
    let rows = rows.into_iter().filter_map(|row| host_side(row, &sandbox));
    let published = DRIVER.publish_rows(network, endpoint, ports);
    (
        format!("endpoint/{}", endpoint.id),
        rows.chain(published).map(in_own_table).collect(),
    )
}

/// Drops rows inside the sandbox, which the engine configures itself, and leaves the veth peer on the host for the engine to
/// take.
fn host_side(row: Row, sandbox: &Ns) -> Option<Row> {
    match row {
        Row::Link(mut link) => {
            if let LinkKind::Veth { peer } = link.kind {
                link.kind = LinkKind::VethUnmanagedPeer {
                    peer: peer.name,
                    mac: peer.mac,
                };
            }
            Some(Row::Link(link))
        }
        row if row.ns() == *sandbox => None,
        row => Some(row),
    }
}

fn in_own_table(mut row: Row) -> Row {
    let table = match &mut row {
        Row::NftTable(table) => table,
        Row::NftChain(chain) => &mut chain.table,
        Row::NftSet(set) => &mut set.table,
        Row::NftElement(element) => &mut element.table,
        Row::NftRule(rule) => &mut rule.table,
        _ => return row,
    };
    table.name = MARK.into();
    row
}
