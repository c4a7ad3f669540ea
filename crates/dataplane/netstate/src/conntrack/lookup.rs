//! Finds the client and the original destination of a TCP connection that was translated on its way here.

use std::net::SocketAddr;

use rustix::io::Errno;

use super::attributes::{
    DESTINATION_PORT, GET, NFGENMSG, ORIGINAL, PROTOCOL, REPLY, SOURCE_PORT, TUPLE_IP,
    TUPLE_PROTOCOL, family, source_address,
};
use crate::error::Error;
use crate::netlink::wire::{self, Msg, attr};
use crate::netlink::{Protocol, Socket};

const TCP: u8 = 6;

/// Looks up TCP connections in the connection tracking table of one network namespace.
pub struct ConntrackLookup(Socket);

impl ConntrackLookup {
    /// Opens the table of the calling thread's namespace. The result can be used from any other.
    pub fn open() -> Result<Self, Error> {
        let failed = |e| Error::new("cannot open a conntrack socket", e);
        Socket::open(Protocol::Netfilter).map(Self).map_err(failed)
    }

    /// Returns the client of a connection and the address that it connected to.
    ///
    /// `local` and `remote` are the addresses of the accepted socket. Returns `None` if the connection is not tracked, in
    /// which case it was not translated either.
    pub fn original(
        &mut self,
        local: SocketAddr,
        remote: SocketAddr,
    ) -> Result<Option<(SocketAddr, SocketAddr)>, Error> {
        let mut request = Msg::new(GET, 0, &[family(local.ip()), 0, 0, 0]);
        put_reply_tuple(&mut request, local, remote);
        match self.0.request(request) {
            Ok(Some((_, body))) => {
                let tuple = body.get(NFGENMSG..).and_then(|body| attr(body, ORIGINAL));
                Ok(tuple.and_then(parse_tuple))
            }
            Ok(None) => Ok(None),
            Err(nack) if nack.errno == Errno::NOENT => Ok(None),
            Err(nack) => Err(Error::new(
                format!("cannot look up the conntrack entry of the connection from {remote}"),
                nack.errno,
            )),
        }
    }
}

fn put_reply_tuple(msg: &mut Msg, source: SocketAddr, destination: SocketAddr) {
    let address = source_address(source.ip());
    msg.nest(REPLY, |msg| {
        msg.nest(TUPLE_IP, |msg| {
            msg.put(address, &wire::ip_bytes(source.ip()));
            msg.put(address + 1, &wire::ip_bytes(destination.ip()));
        });
        msg.nest(TUPLE_PROTOCOL, |msg| {
            msg.u8(PROTOCOL, TCP);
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
