//! Bridges, VXLAN devices and interfaces, and the entries that lead to containers on other hosts.

use std::net::Ipv4Addr;

use cnm::driver::Host;
use cnm::model::{Endpoint, Network};
use ipnet::{IpNet, Ipv4Net};
use netstate::{BridgePort, Link, LinkKind, Mac, Ns, Route, Row};
use peers::RemoteEndpoint;

use super::segments::{self, namespace};
use super::{docker_tasks, encryption, fast_path, firewall, floating_addresses, mtu, routed_flows};
use crate::options;
use crate::rows::{addresses, link, skip_address_detection, sysctl, veth};

const MULTICAST: IpNet = IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(224, 0, 0, 0), 4));

pub fn network_rows(network: &Network, host: &Host) -> Vec<Row> {
    let ns = namespace(network);
    let vxlan_port = match network.vxlan_port {
        0 => ipam::vxlan::DEFAULT_PORT,
        port => port,
    };
    let mtu = Some(mtu::inner(network));
    let mut rows = vec![Row::Netns(ns.clone())];
    if network.enable_ipv6 {
        rows.push(skip_address_detection(&ns, "default"));
    }
    if host.bridge_netfilter {
        // The namespace has no firewall rules, so this would only cost time.
        let off = |tables| sysctl(&ns, format!("net/bridge/bridge-nf-call-{tables}"), "0");
        rows.extend(["iptables", "ip6tables", "arptables"].map(off));
    }
    for segment in segments::all(network) {
        let bridge = segment.bridge();
        rows.push(Row::Link(Link {
            mac: Some(segment.bridge_mac(host.vtep)),
            mtu,
            ..link(&ns, &bridge, LinkKind::Bridge)
        }));
        let pools = network.pools.iter();
        let pools = pools.filter(|pool| segments::of_pool(network, pool) == Some(segment));
        let gateways = pools.filter_map(|p| IpNet::new(p.gateway?, p.subnet.prefix_len()).ok());
        rows.extend(gateways.map(|address| Row::Address {
            ns: ns.clone(),
            link: bridge.clone(),
            address,
        }));
        let (socket_ns, local) = encryption::socket(network, host);
        let vxlan = LinkKind::Vxlan {
            vni: segment.vni,
            port: vxlan_port,
            local,
            socket_ns,
            mode: netstate::VxlanMode::Bridged,
        };
        rows.push(Row::Link(Link {
            mtu,
            master: Some(bridge),
            ..link(&ns, &segment.vxlan(), vxlan)
        }));
        if fast_path::check(network, host).is_ok() {
            rows.extend(fast_path::rows(network, segment, host));
        }
    }
    if let Some(sockets) = &host.vtep_ns {
        rows.push(Row::Netns(sockets.clone()));
    } else if options::is_encrypted(network) {
        rows.extend(encryption::rows(network, host));
    } else {
        rows.extend(firewall::network_rows(network, vxlan_port, host));
    }
    rows.extend(floating_addresses::network_rows(network, host));
    rows.extend(routed_flows::network_rows(network, host));
    if segments::all(network).count() > 1 {
        rows.push(sysctl(&ns, "net/ipv4/ip_forward", "1"));
    }
    rows
}

pub fn endpoint_rows(network: &Network, endpoint: &Endpoint, sandbox: &Ns) -> Vec<Row> {
    let own_pools: Vec<_> = endpoint
        .addresses()
        .filter_map(|a| Some(network.pool_of(&a.addr())?.1))
        .collect();
    let first = own_pools.first();
    let Some(segment) = first.and_then(|pool| segments::of_pool(network, pool)) else {
        return Vec::new();
    };
    let mtu = Some(mtu::inner(network));
    let (ns, port) = (namespace(network), BridgePort::default());
    let mut rows = vec![veth(endpoint, sandbox, &ns, &segment.bridge(), mtu, port)];
    rows.extend(addresses(endpoint, sandbox));
    if network.enable_ipv6 {
        rows.push(skip_address_detection(sandbox, "default"));
    }
    if options::is_encrypted(network) {
        rows.extend(encryption::endpoint_rows(network, sandbox));
    }
    if network.enable_ipv4 && options::multicasts(network) {
        rows.push(Row::Route(Route {
            ns: sandbox.clone(),
            dst: MULTICAST,
            via: None,
            link: endpoint.ifname.clone(),
            table: None,
            onlink: false,
        }));
    }
    // The default route leads to another network. So the other subnets of this one need routes: through the gateway, or
    // without it if they are on the same segment.
    for pool in own_pools {
        let v6 = pool.subnet.addr().is_ipv6();
        let others = network.pools.iter().filter(|other| *other != pool);
        for other in others.filter(|other| other.subnet.addr().is_ipv6() == v6) {
            let same_segment = segments::of_pool(network, other) == Some(segment);
            let via = pool.gateway.filter(|_| !same_segment);
            if same_segment || via.is_some() {
                rows.push(Row::Route(Route {
                    ns: sandbox.clone(),
                    dst: other.subnet,
                    via,
                    link: endpoint.ifname.clone(),
                    table: None,
                    onlink: false,
                }));
            }
        }
    }
    rows
}

/// Leads packets for a container on another host to that host.
pub fn peer_rows(
    network: &Network,
    peer: &RemoteEndpoint,
    destination: &IpNet,
    host: &Host,
) -> Vec<Row> {
    let address = destination.addr();
    if destination.prefix_len() != destination.max_prefix_len() {
        tracing::debug!(network = %network.id, %destination, "ignoring peer: its destination is a subnet, and overlay networks only support single addresses");
        return Vec::new();
    }
    let Some(segment) = segments::of_address(network, address) else {
        tracing::debug!(network = %network.id, %address, "ignoring peer: its address is in none of the network's subnets");
        return Vec::new();
    };
    let (ns, link) = (namespace(network), segment.vxlan());
    let flooded = options::multicasts(network).then(|| Row::Fdb {
        ns: ns.clone(),
        link: link.clone(),
        mac: Mac::ANY,
        dst: peer.vtep,
    });
    let known = [
        Row::Neighbour {
            ns: ns.clone(),
            link: link.clone(),
            ip: address,
            mac: peer.mac,
        },
        Row::Fdb {
            ns,
            link,
            mac: peer.mac,
            dst: peer.vtep,
        },
    ];
    let mut rows: Vec<_> = known.into_iter().chain(flooded).collect();
    rows.extend(floating_addresses::known_row(network, address, host));
    rows.extend(docker_tasks::peer_rows(network, peer, address, host));
    if host.vtep_ns.is_some() {
        return rows;
    }
    if !options::is_encrypted(network) {
        rows.extend(firewall::peer_rows(network, peer, host));
    } else if host.uses_docker_esp(&peer.host()) {
        rows.push(encryption::route_to_docker(peer.vtep));
    }
    rows
}
