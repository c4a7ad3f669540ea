//! The real network behind [`Wire`].

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::tcp::Tcp;
use crate::udp::Udp;
use crate::wire::{Endpoint, Wire};

pub struct Sockets {
    pub udp: Udp,
    /// Only in a swarm. All pumps share it.
    pub tcp: Option<Arc<Tcp>>,
}

impl From<Udp> for Sockets {
    fn from(udp: Udp) -> Self {
        Self { udp, tcp: None }
    }
}

impl Wire for Sockets {
    fn transmit(&self, to: Endpoint, data: &[u8], size: usize) -> io::Result<()> {
        match (to, &self.tcp) {
            (Endpoint::Udp(to), _) => self.udp.send(to, data, size),
            (Endpoint::Tcp(to), Some(tcp)) => tcp.send(to, data, size),
            (Endpoint::Tcp(_), None) => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    fn transmit_with_ttl(&self, to: SocketAddr, datagram: &[u8], ttl: u8) -> io::Result<()> {
        self.udp.send_with_ttl(to, datagram, ttl)
    }

    fn connect(&self, to: SocketAddr) {
        if let Some(tcp) = &self.tcp {
            tcp.connect(to);
        }
    }

    fn keep(&self, connection: SocketAddr) {
        if let Some(tcp) = &self.tcp {
            tcp.keep(connection);
        }
    }
}
