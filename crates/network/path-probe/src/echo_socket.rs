//! The raw socket from which probes of a path's MTU are sent.

use std::io;

use rustix::net::sockopt;
use socket2::{Domain, Protocol, Socket, Type};

/// Number of bytes to read of a received packet: enough for the headers.
pub const READ_LENGTH: usize = 128;

/// Opens a socket that sends requests unfragmented and in any size, whatever path MTU the kernel
/// has cached.
pub fn open(v6: bool) -> io::Result<Socket> {
    let socket;
    if v6 {
        socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
        sockopt::set_ipv6_mtu_discover(&socket, sockopt::Ipv6PathMtuDiscovery::PROBE)?;
    } else {
        socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4))?;
        sockopt::set_ip_mtu_discover(&socket, sockopt::Ipv4PathMtuDiscovery::PROBE)?;
    }
    socket.set_nonblocking(true)?;
    Ok(socket)
}
