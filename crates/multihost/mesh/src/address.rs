//! The hosts' ids, addresses and ports.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};

/// The port of both connections (TCP) and tunnel (UDP), like weave's.
pub const PORT: u16 = 6783;
/// The port of containers' packets between hosts, inside the tunnel.
pub const VXLAN_PORT: u16 = 6784;

/// The hosts' addresses in the mesh, which are never seen outside of the tunnel. The kernel routes them like any others, but
/// nobody else uses them: RFC 1112 reserved the block.
pub fn subnet() -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(240, 67, 0, 0), 16)
}

/// A host's address in the mesh.
pub fn address(number: u16) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(subnet().network()) | u32::from(number))
}

/// Whether this is an address in the mesh.
pub fn is_inside(address: IpAddr) -> bool {
    IpNet::V4(subnet()).contains(&address)
}

/// A random number that a host keeps for as long as it has its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostId(pub u64);

impl fmt::Display for HostId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
