//! Tells whether an address is still one of the host's, without a list of all interfaces.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

/// RFC 863. Nothing is sent.
const DISCARD: u16 = 9;

/// How often to ask [`has_address`], to follow a host's address within a second.
pub const ADDRESS_CHECK: Duration = Duration::from_millis(200);

/// In the calling thread's network namespace. `connect` fails where `ip_nonlocal_bind` lets `bind` take any address.
pub fn has_address(address: IpAddr) -> bool {
    let socket = UdpSocket::bind((address, 0));
    socket.is_ok_and(|socket| socket.connect((address, DISCARD)).is_ok())
}
