//! The device of a mesh or a swarm, and the hosts' addresses on it.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use netstate::{BridgePort, Link, LinkKind, Ns, Row};

pub const NAME: &str = "mesh0";

/// The hosts' addresses, which are never seen outside of the tunnel. The kernel routes them like
/// any others, but nobody else uses them: RFC 1112 reserved the block.
pub fn subnet() -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(240, 67, 0, 0), 16)
}

/// The address of the host with this number.
pub fn address(number: u16) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(subnet().network()) | u32::from(number))
}

/// Whether this is an address in the tunnel.
pub fn is_inside(address: IpAddr) -> bool {
    IpNet::V4(subnet()).contains(&address)
}

/// The device with this host's address.
pub fn rows(ns: Ns, own: Ipv4Addr, mtu: u32) -> Vec<Row> {
    vec![
        Row::Link(Link {
            ns: ns.clone(),
            name: NAME.into(),
            kind: LinkKind::Tun,
            mac: None,
            mtu: Some(mtu),
            master: None,
            port: BridgePort::default(),
        }),
        Row::Address {
            ns,
            link: NAME.into(),
            address: IpNet::V4(Ipv4Net::new_assert(own, subnet().prefix_len())),
        },
    ]
}
