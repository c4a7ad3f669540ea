//! The fast path of packets between hosts, past bridge and VXLAN device.

use std::net::IpAddr;

use cnm::driver::Host;
use cnm::model::Network;
use netstate::{Link, LinkKind, Row, VethPeer};

use super::encryption::socket;
use super::mtu;
use super::segments::{Segment, namespace};
use crate::rows::link;

/// Whether the network's packets can take the fast path, or why not.
pub fn check(network: &Network, host: &Host) -> Result<(), &'static str> {
    host.fast_path?;
    if host.disabled_offload.is_some() {
        return Err(
            "NIC offload is broken for tunnelled packets, and only the kernel works around that",
        );
    }
    match socket(network, host).1 {
        Some(IpAddr::V4(_)) => Ok(()),
        Some(IpAddr::V6(_)) => Err("the hosts reach each other by IPv6"),
        None => Err("a router translates this host's address"),
    }
}

pub fn rows(network: &Network, segment: Segment, host: &Host) -> [Row; 2] {
    let (ns, vxlan) = (namespace(network), segment.vxlan());
    let (inside, outside) = (format!("fast-{vxlan}"), format!("fast-{}", segment.vni));
    let peer = VethPeer {
        ns: socket(network, host).0,
        name: outside,
        mac: None,
    };
    [
        Row::Link(Link {
            mtu: Some(mtu::inner(network)),
            ..link(&ns, &inside, LinkKind::Veth { peer })
        }),
        Row::FastPath {
            ns,
            vxlan,
            vni: segment.vni,
            crossing: inside,
        },
    ]
}
