//! WireGuard's settings of a link, and its peers.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;

use ipnet::IpNet;

use super::ns::Ns;

/// A private or shared key. It is never shown.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SecretKey<const N: usize = 32>(pub [u8; N]);

impl<const N: usize> fmt::Debug for SecretKey<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretKey")
    }
}

/// Key and UDP port of a WireGuard link.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WireGuard {
    pub ns: Ns,
    pub link: String,
    pub port: u16,
    pub private_key: SecretKey,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WireGuardPeer {
    pub ns: Ns,
    pub link: String,
    pub public_key: [u8; 32],
    pub shared_key: Option<SecretKey>,
    /// Where the peer is at first. The kernel follows it when its address changes.
    pub endpoint: SocketAddr,
    /// Addresses behind the peer.
    pub allowed: BTreeSet<IpNet>,
    /// Seconds between packets that keep a NAT entry alive; 0 for none.
    pub keepalive: u16,
}
