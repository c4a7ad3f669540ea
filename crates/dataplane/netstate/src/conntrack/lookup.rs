//! Looks up single connections by the addresses of a local socket.

use std::net::SocketAddr;

use rustix::io::Errno;

use super::attributes::{
    DELETE, DESTINATION_PORT, GET, LABELS, NFGENMSG, ORIGINAL, PROTOCOL, REPLY, SOURCE_PORT,
    TUPLE_IP, TUPLE_PROTOCOL, family, source_address,
};
use crate::error::Error;
use crate::netlink::wire::{self, Msg, attr};
use crate::netlink::{Protocol, Socket};

const TCP: u8 = 6;
const UDP: u8 = 17;

/// The conntrack label of a relayed IPv6 connection that the host's forward rules have admitted. It is the highest label,
/// to avoid those of the administrator.
pub const ADMITTED_LABEL: u8 = 127;

/// Looks up connections in the connection tracking table of one network namespace.
pub struct ConntrackLookup(Socket);

impl ConntrackLookup {
    /// Opens the table of the calling thread's namespace. The result can be used from any other.
    pub fn open() -> Result<Self, Error> {
        let failed = |e| Error::new("cannot open a conntrack socket", e);
        Socket::open(Protocol::Netfilter).map(Self).map_err(failed)
    }

    /// Fails if the kernel answers no lookups, as without the module `nf_conntrack_netlink`.
    pub fn check_support() -> Result<(), Error> {
        let any = SocketAddr::from(([0; 16], 0));
        Self::open()?.request(GET, TCP, any, any).map(drop)
    }

    /// Returns the client of a TCP connection and the address that it connected to.
    ///
    /// `local` and `remote` are the addresses of the accepted socket. Returns `None` if the connection is not tracked, in
    /// which case it was not translated either.
    pub fn original(
        &mut self,
        local: SocketAddr,
        remote: SocketAddr,
    ) -> Result<Option<(SocketAddr, SocketAddr)>, Error> {
        let entry = self.request(GET, TCP, local, remote)?;
        Ok(attr(&entry, ORIGINAL).and_then(parse_tuple))
    }

    /// Whether a TCP connection or a UDP flow is tracked and has this label.
    pub fn has_label(
        &mut self,
        is_udp: bool,
        local: SocketAddr,
        remote: SocketAddr,
        label: u8,
    ) -> Result<bool, Error> {
        let protocol = if is_udp { UDP } else { TCP };
        let entry = self.request(GET, protocol, local, remote)?;
        let labels = attr(&entry, LABELS).and_then(|bytes| bytes.try_into().ok());
        Ok(labels.is_some_and(|bytes| u128::from_ne_bytes(bytes) >> label & 1 == 1))
    }

    /// Deletes the entry of a UDP flow, so that its next datagram counts as the first.
    pub fn forget_udp(&mut self, local: SocketAddr, remote: SocketAddr) -> Result<(), Error> {
        self.request(DELETE, UDP, local, remote).map(drop)
    }

    /// Returns the attributes of the answer. There are none if the connection is not tracked.
    fn request(
        &mut self,
        kind: u16,
        protocol: u8,
        local: SocketAddr,
        remote: SocketAddr,
    ) -> Result<Vec<u8>, Error> {
        let mut request = Msg::new(kind, 0, &[family(local.ip()), 0, 0, 0]);
        put_reply_tuple(&mut request, protocol, local, remote);
        match self.0.request(request) {
            Ok(Some((_, body))) => Ok(body.get(NFGENMSG..).unwrap_or_default().to_vec()),
            Ok(None) => Ok(Vec::new()),
            Err(nack) if nack.errno == Errno::NOENT => Ok(Vec::new()),
            Err(nack) => Err(Error::new(
                format!("cannot look up the conntrack entry of the connection from {remote}"),
                nack.errno,
            )),
        }
    }
}

fn put_reply_tuple(msg: &mut Msg, protocol: u8, source: SocketAddr, destination: SocketAddr) {
    let address = source_address(source.ip());
    msg.nest(REPLY, |msg| {
        msg.nest(TUPLE_IP, |msg| {
            msg.put(address, &wire::ip_bytes(source.ip()));
            msg.put(address + 1, &wire::ip_bytes(destination.ip()));
        });
        msg.nest(TUPLE_PROTOCOL, |msg| {
            msg.u8(PROTOCOL, protocol);
            msg.put(SOURCE_PORT, &source.port().to_be_bytes());
            msg.put(DESTINATION_PORT, &destination.port().to_be_bytes());
        });
    });
}

/// Source and destination of a tuple.
pub(super) fn parse_tuple(tuple: &[u8]) -> Option<(SocketAddr, SocketAddr)> {
    let (addresses, ports) = (attr(tuple, TUPLE_IP)?, attr(tuple, TUPLE_PROTOCOL)?);
    let side = |v4: u16, v6: u16, port: u16| {
        let ip = attr(addresses, v4).or_else(|| attr(addresses, v6))?;
        let port = attr(ports, port)?.try_into().ok()?;
        Some(SocketAddr::new(wire::ip(ip)?, u16::from_be_bytes(port)))
    };
    Some((side(1, 3, SOURCE_PORT)?, side(2, 4, DESTINATION_PORT)?))
}
