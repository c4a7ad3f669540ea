//! The hosts' ids, addresses and ports.

use std::fmt;

use serde::{Deserialize, Serialize};
pub use tunnel::device::{address, is_inside};

/// The port of both connections (TCP) and tunnel (UDP), like weave's.
pub const PORT: u16 = 6783;
/// The port of containers' packets between hosts, inside the tunnel.
pub const VXLAN_PORT: u16 = 6784;

/// A random number that a host keeps for as long as it has its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostId(pub u64);

impl fmt::Display for HostId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
