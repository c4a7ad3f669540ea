//! MAC addresses that follow from IP addresses, so that neighbours' caches stay right when an address moves to another
//! container.

use std::net::IpAddr;

use netstate::Mac;

/// The first bits of every shortened IPv6 address. No IPv4 unicast address starts with them.
pub const SHORT_V6: u32 = 0xe000_0000;

/// The MAC address of an endpoint for which nobody has chosen one. Without an IP address it follows from the endpoint's id.
pub fn endpoint_mac(address: Option<IpAddr>, id: &str) -> Mac {
    let tail = match address {
        Some(address) => short_address(address),
        None => u32::from_str_radix(id.get(..8).unwrap_or_default(), 16).unwrap_or_default(),
    };
    let [a, b, c, d] = tail.to_be_bytes();
    Mac([0x02, 0x42, a, b, c, d])
}

/// Whether a MAC address has the form of those from [`endpoint_mac`].
pub fn follows_from_address(mac: Mac) -> bool {
    mac.0.starts_with(&[0x02, 0x42])
}

/// Shortens an address to 32 bits that are unique in a swarm's network. Of an IPv6 address it keeps the last bits, which
/// differ because the managers allocate addresses in sequence.
pub fn short_address(address: IpAddr) -> u32 {
    match address {
        IpAddr::V4(ip) => ip.to_bits(),
        IpAddr::V6(ip) => SHORT_V6 | ip.to_bits() as u32,
    }
}
