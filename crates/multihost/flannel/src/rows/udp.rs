//! Packets through a TUN device: a process sends each as the payload of a UDP datagram.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use netstate::{LinkKind, Ns, Route, Row};
use tunnel::{Config, Framing, Plain};

use super::device::{device_address, link};
use crate::lease::Lease;
use crate::underlay::Underlay;

const DEVICE: &str = "flannel0";

pub(super) fn own_rows(network: IpNet, subnet: IpNet, mtu: u32) -> Vec<Row> {
    let route = Route {
        ns: Ns::Host,
        dst: network,
        via: None,
        link: DEVICE.into(),
        table: None,
        onlink: false,
    };
    vec![
        Row::Link(link(DEVICE, LinkKind::Tun, mtu)),
        device_address(DEVICE, subnet),
        Row::Route(route),
    ]
}

/// What the process needs to know.
pub(super) fn tunnel<'a>(
    port: u16,
    underlay: &Underlay,
    peers: impl Iterator<Item = &'a Lease>,
) -> Option<Config> {
    let routes = peers.filter_map(|lease| {
        let host = lease.attributes.public(false)?;
        Some((lease.subnets.v4?, SocketAddr::new(host, port)))
    });
    let local: IpAddr = underlay.address(false)?;
    Some(Config {
        device: DEVICE.into(),
        netns: None,
        listen: SocketAddr::new(local, port),
        vxlan_port: None,
        framing: Framing::Plain(Plain {
            routes: routes.collect(),
        }),
    })
}
