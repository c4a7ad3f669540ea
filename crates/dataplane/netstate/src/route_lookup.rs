//! Asks the kernel which route it chooses for an address, with all its rules and tables.

use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use rustix::io::Errno;

use crate::netlink::{Protocol, Socket};
use crate::rtnetlink::{link, route};

/// The errors of a missing route, and of the types `unreachable`, `prohibit` and `blackhole`.
const NO_ROUTE: [Errno; 4] = [
    Errno::NETUNREACH,
    Errno::HOSTUNREACH,
    Errno::ACCESS,
    Errno::INVAL,
];

pub struct ChosenRoute {
    pub dst: IpNet,
    pub table: u32,
    /// `None` for a route with several next hops.
    pub link: Option<String>,
    /// The route has no gateway.
    pub is_direct: bool,
}

/// Works like `ip route get fibmatch`. Returns `None` if the kernel would drop the packet.
pub fn route_to(address: IpAddr) -> io::Result<Option<ChosenRoute>> {
    let mut socket = Socket::open(Protocol::Route)?;
    let reply = match socket.request(route::lookup(address)) {
        Err(nack) if NO_ROUTE.contains(&nack.errno) => return Ok(None),
        other => other.map_err(|nack| nack.errno)?,
    };
    let is_direct = reply
        .as_ref()
        .is_some_and(|(_, body)| route::is_direct(body));
    let found = reply.and_then(|(_, body)| route::parse_lookup(&body, address));
    let (dst, table, index) = found.ok_or(io::ErrorKind::InvalidData)?;
    let mut link = None;
    if let Some(index) = index {
        let reply = socket.request(link::get_by_index(index));
        let reply = reply.map_err(|nack| nack.errno)?;
        link = reply.and_then(|(_, body)| Some(link::parse(&body)?.name));
    }
    Ok(Some(ChosenRoute {
        dst,
        table,
        link,
        is_direct,
    }))
}
