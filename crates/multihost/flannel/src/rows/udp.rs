//! Packets through a TUN device: a process sends each as the payload of a UDP datagram.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use netstate::{LinkKind, Ns, Route, Row};
use tunnel::{Config, Framing, Plain};

use super::device::{device_address, link};
use crate::lease::Lease;
use crate::underlay::Underlay;

pub(super) fn device(port: u16, is_first: bool) -> String {
    format!("flannel{}", if is_first { 0 } else { port })
}

pub(super) fn own_rows(device: &str, network: IpNet, subnet: IpNet, mtu: u32) -> Vec<Row> {
    let route = Route {
        ns: Ns::Host,
        dst: network,
        via: None,
        link: device.into(),
        table: None,
        onlink: false,
    };
    vec![
        Row::Link(link(device, LinkKind::Tun, mtu)),
        device_address(device, subnet),
        Row::Route(route),
    ]
}

/// What the process needs to know.
pub(super) fn tunnel<'a>(
    device: String,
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
        device,
        netns: None,
        listen: SocketAddr::new(local, port),
        vxlan_port: None,
        framing: Framing::Plain(Plain {
            routes: routes.collect(),
        }),
    })
}
