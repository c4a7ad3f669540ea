//! The network as the framings see it: real sockets, or a simulation.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use serde::{Deserialize, Serialize};

/// The kernel accepts this many segments in one call, and this much data.
const MAX_SEGMENTS: usize = 64;
const MAX_BATCH: usize = 65_000;

/// The source or the destination of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Endpoint {
    Udp(SocketAddr),
    /// The other end of a connection.
    Tcp(SocketAddr),
}

impl Endpoint {
    pub fn address(self) -> SocketAddr {
        let (Self::Udp(address) | Self::Tcp(address)) = self;
        address
    }

    pub fn is_tcp(self) -> bool {
        matches!(self, Self::Tcp(_))
    }

    /// The length of the IP and UDP headers.
    pub fn headers(self) -> u16 {
        if self.address().is_ipv4() { 28 } else { 48 }
    }
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Self::Udp(address)
    }
}

/// Datagrams of the same size from one sender; the last may be shorter.
pub struct Received<From = SocketAddr> {
    pub len: usize,
    pub size: usize,
    pub from: From,
    /// The address of this host at which they arrived. It is known only for UDP in a swarm.
    pub to: Option<IpAddr>,
}

pub trait Wire {
    /// Sends `data` as datagrams of `size` bytes each; the last may be shorter.
    fn transmit(&self, to: Endpoint, data: &[u8], size: usize) -> io::Result<()>;
    /// Sends a UDP datagram over IPv4 that expires after `ttl` hops.
    fn transmit_with_ttl(&self, to: SocketAddr, datagram: &[u8], ttl: u8) -> io::Result<()>;
    /// Opens a TCP connection unless there is one. Datagrams for it can follow at once.
    fn connect(&self, to: SocketAddr);
    /// Keeps a TCP connection open for a while, because a peer is known to be at its other end.
    fn keep(&self, connection: SocketAddr);
    /// Sends the UDP datagrams for `to` from this address of the host for a while.
    fn set_source(&self, to: SocketAddr, source: IpAddr);
}

/// The time of an event, and the way out for the datagrams that it causes.
pub struct Io<'a> {
    pub now: Instant,
    pub out: &'a mut Outgoing,
    pub wire: &'a dyn Wire,
    /// See [`Received::to`].
    pub arrived_at: Option<IpAddr>,
}

impl<'a> Io<'a> {
    pub fn new(now: Instant, out: &'a mut Outgoing, wire: &'a dyn Wire) -> Self {
        Self {
            now,
            out,
            wire,
            arrived_at: None,
        }
    }

    /// See [`Outgoing::push`].
    pub fn push(&mut self, to: Endpoint, len: usize, write: impl FnOnce(&mut [u8]) -> Option<()>) {
        self.out.push(self.wire, to, len, write);
    }

    /// Sends a datagram at once, so that it does not share the fate of a batch.
    pub fn send_alone(&self, to: Endpoint, datagram: &[u8]) {
        if let Err(error) = self.wire.transmit(to, datagram, datagram.len()) {
            tracing::trace!(%error, ?to, "failed to send a message");
        }
    }

    pub fn flush(&mut self) {
        self.out.flush(self.wire);
    }
}

/// Collects datagrams for one receiver, and sends them in one call.
pub struct Outgoing {
    buffer: Vec<u8>,
    used: usize,
    to: Option<Endpoint>,
    size: usize,
}

impl Outgoing {
    pub fn new() -> Self {
        Self {
            buffer: vec![0; MAX_BATCH + usize::from(u16::MAX)],
            used: 0,
            to: None,
            size: 0,
        }
    }

    /// Adds a datagram of `len` bytes, which `write` fills in, unless it returns `None`. First sends what was collected if the
    /// datagram does not fit to it.
    pub fn push(
        &mut self,
        socket: &dyn Wire,
        to: impl Into<Endpoint>,
        len: usize,
        write: impl FnOnce(&mut [u8]) -> Option<()>,
    ) {
        let to = to.into();
        let last_is_short = self.size > 0 && !self.used.is_multiple_of(self.size);
        let full = self.used + len > MAX_BATCH || self.used >= self.size * MAX_SEGMENTS;
        if self.to != Some(to) || last_is_short || full || len > self.size {
            self.flush(socket);
            self.to = Some(to);
            self.size = len;
        }
        let datagram = self.buffer.get_mut(self.used..self.used + len);
        if datagram.and_then(write).is_some() {
            self.used += len;
        }
    }

    pub fn flush(&mut self, socket: &dyn Wire) {
        if let Some(to) = self.to.take()
            && self.used > 0
            && let Err(error) = socket.transmit(to, &self.buffer[..self.used], self.size)
        {
            // Like a packet that is lost on its way.
            tracing::trace!(%error, ?to, "failed to send packets");
        }
        self.used = 0;
        self.size = 0;
    }
}
