//! Keys and policies for links of kind `Xfrm`.

use std::net::Ipv4Addr;

use super::{Ns, SecretKey};

/// A key for ESP packets from one host to another.
///
/// The packets are as in transport mode, encrypted with AES-GCM. Their check value has 8 bytes, and the SPI is also the salt: this is how
/// Docker sets up its keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EspKey {
    pub ns: Ns,
    pub from: Ipv4Addr,
    pub to: Ipv4Addr,
    /// Identifies the key in each packet.
    pub spi: u32,
    pub key: SecretKey<16>,
}

/// Lets packets from one host to another through, if they are encrypted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EspPolicy {
    pub ns: Ns,
    pub from: Ipv4Addr,
    pub to: Ipv4Addr,
    /// The key that encrypts, for packets from this host. Those to this host may have any key.
    pub spi: Option<u32>,
}
