//! Internals that the fuzz targets need. Not for other users.

use std::net::IpAddr;

/// The addresses in a resolver's answer; `None` if it is not valid.
pub fn addresses(packet: &[u8]) -> Option<Vec<IpAddr>> {
    crate::resolver_query::addresses(packet)
}
