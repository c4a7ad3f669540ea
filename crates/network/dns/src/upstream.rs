//! Upstream servers, and how to open sockets to them.

use std::io;
use std::net::{SocketAddr, TcpStream, UdpSocket};

use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};

/// A server to which unknown names are forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Upstream {
    pub addr: SocketAddr,
    /// Connect from the host's namespace (for servers from the host's resolv.conf) instead of the sandbox's (for `--dns`).
    pub from_host: bool,
    /// The interface through which a link-local address is reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<Interface>,
}

/// The name or number of a network interface, as in `fe80::1%eth0`. It is padded with NUL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Interface([u8; 15]);

impl Interface {
    /// Returns `None` if no interface can have this name.
    pub fn new(name: &str) -> Option<Self> {
        if name.is_empty() || name.contains(char::is_whitespace) {
            return None;
        }
        let mut bytes = [0; 15];
        bytes
            .get_mut(..name.len())?
            .copy_from_slice(name.as_bytes());
        Some(Self(bytes))
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0)
            .unwrap_or_default()
            .trim_end_matches('\0')
    }
}

/// Opens sockets to upstreams in the right namespace. The methods are called on threads that may block, several at a time.
pub trait Dial: Send + Sync + 'static {
    /// Runs [`connect`] in the upstream's namespace.
    fn udp(&self, upstream: Upstream) -> io::Result<UdpSocket>;
    /// Runs [`connect`] in the upstream's namespace.
    fn tcp(&self, upstream: Upstream) -> io::Result<TcpStream>;
}

/// Starts to connect a socket in the calling thread's namespace. Its packets get the firewall mark.
pub fn connect<T: From<Socket>>(addr: SocketAddr, kind: Type, mark: Option<u32>) -> io::Result<T> {
    let socket = Socket::new(Domain::for_address(addr), kind.nonblocking(), None)?;
    if let Some(mark) = mark {
        socket.set_mark(mark)?;
    }
    match socket.connect(&addr.into()) {
        Err(e) if e.raw_os_error() != Some(EINPROGRESS) => Err(e),
        _ => Ok(socket.into()),
    }
}

const EINPROGRESS: i32 = 115;
