//! Networks with the option `encrypted`.
//!
//! ```text
//!   host                         encrypted                                       ov-<network>
//!   UDP socket ◄── process ──►   tunnel0 (Pontoon's hosts) ◄─┐
//!                                                            ├─► UDP socket ◄──► vxlan0
//!   kernel, or process ─────►    esp0 (Docker's hosts) ◄─────┘
//! ```
//!
//! The sockets of their VXLAN devices are in a namespace that has no other way out than these two links, and their fast path leads
//! there too. So their packets can only leave through a process or the kernel's ESP, which encrypt them, and only packets that these
//! have decrypted arrive. Whatever is missing or fails, nothing is ever sent or accepted in the clear, and no firewall rule is needed
//! for that.
//!
//! While a tunnel encrypts everything between the hosts ([`Host::vtep_ns`]), its namespace takes
//! the place of this one, for all networks.

use std::net::IpAddr;

use cnm::driver::Host;
use cnm::model::Network;
use ipnet::{IpNet, Ipv4Net};
use netstate::{Link, LinkKind, Ns, Route, Row};

use super::mtu;
use crate::options;
use crate::rows::link;

/// The TUN device for hosts with Pontoon.
pub const DEVICE: &str = "tunnel0";
/// The device for hosts with Docker's daemon or `--esp-format=docker`: an XFRM interface if the kernel has ESP, otherwise a TUN device.
pub const DOCKER_DEVICE: &str = "esp0";
/// Longer than any packet that containers with Docker's MTU send.
const DOCKER_MTU: u32 = 65_535;

/// The namespace with the TUN device.
pub fn namespace() -> Ns {
    Ns::Named("encrypted".into())
}

/// The namespace and the local address of a network's VXLAN sockets.
pub fn socket(network: &Network, host: &Host) -> (Ns, Option<IpAddr>) {
    if let Some(ns) = &host.vtep_ns {
        (ns.clone(), host.vtep)
    } else if options::is_encrypted(network) {
        (namespace(), host.vtep)
    } else {
        (Ns::Host, host.tunnel_source)
    }
}

/// Without its interface, a container must not send packets for the network by its default route.
pub fn endpoint_rows(network: &Network, sandbox: &Ns) -> impl Iterator<Item = Row> {
    let subnets = network.pools.iter().map(|pool| pool.subnet);
    subnets.map(|dst| Row::Unreachable {
        blackhole: false,
        ns: sandbox.clone(),
        dst,
    })
}

/// The namespace and its devices. The first one has the address that other hosts know this one by.
pub fn rows(network: &Network, host: &Host) -> Vec<Row> {
    let ns = namespace();
    let mut rows = vec![Row::Netns(ns.clone())];
    if let Some(IpAddr::V4(vtep)) = host.vtep {
        let to_docker = match host.kernel_esp {
            true => LinkKind::Xfrm { outside: Ns::Host },
            false => LinkKind::Tun,
        };
        let mtu = mtu::encrypted_tunnel(network);
        for (name, kind, mtu) in [
            (DEVICE, LinkKind::Tun, mtu),
            (DOCKER_DEVICE, to_docker, DOCKER_MTU),
        ] {
            rows.push(Row::Link(Link {
                mtu: Some(mtu),
                ..link(&ns, name, kind)
            }));
        }
        rows.push(Row::Address {
            ns,
            link: DEVICE.into(),
            address: IpAddr::from(vtep).into(),
        });
        rows.push(route(IpNet::V4(Ipv4Net::default()), DEVICE));
    }
    rows
}

/// The way to a host that gets packets in Docker's format.
pub fn route_to_docker(vtep: IpAddr) -> Row {
    route(vtep.into(), DOCKER_DEVICE)
}

fn route(dst: IpNet, link: &str) -> Row {
    Row::Route(Route {
        ns: namespace(),
        dst,
        via: None,
        link: link.into(),
        table: None,
        onlink: false,
    })
}
