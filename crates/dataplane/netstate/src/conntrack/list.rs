//! Lists the open connections that have ports.

use std::net::SocketAddr;

use super::attributes::{
    GET, NFGENMSG, ORIGINAL, PROTOCOL, PROTOCOL_INFO, REPLY, STATUS, TUPLE_PROTOCOL,
};
use super::delete::count;
use super::lookup::parse_tuple;
use crate::netlink::wire::{self, Msg, attr};
use crate::netlink::{Nack, Socket};

const SEEN_REPLY: u32 = 2;
const INFO_TCP: u16 = 1;
const TCP_STATE: u16 = 1;
const ESTABLISHED: u8 = 3;
const CLOSE_WAIT: u8 = 5;
const TIME_WAIT: u8 = 7;
const CLOSE: u8 = 8;

pub struct Entry {
    pub protocol: u8,
    /// Source and destination of the first packet, before any translation.
    pub original: (SocketAddr, SocketAddr),
    /// Source and destination of a reply, before any translation.
    pub reply: (SocketAddr, SocketAddr),
    pub is_answered: bool,
    /// It is TCP, and at most one side has closed it.
    pub is_established: bool,
}

pub fn list(socket: &mut Socket) -> Result<Vec<Entry>, Nack> {
    // A dump walks the table of the whole host.
    if count(socket)? == 0 {
        return Ok(Vec::new());
    }
    let replies = socket.dump(Msg::new(GET, 0, &[0; NFGENMSG]))?;
    Ok(replies
        .iter()
        .filter_map(|(_, body)| parse(body.get(NFGENMSG..)?))
        .collect())
}

pub fn parse(body: &[u8]) -> Option<Entry> {
    let state = attr(body, PROTOCOL_INFO).and_then(|info| attr(attr(info, INFO_TCP)?, TCP_STATE));
    if matches!(state, Some([TIME_WAIT | CLOSE])) {
        return None;
    }
    let original = attr(body, ORIGINAL)?;
    Some(Entry {
        protocol: *attr(attr(original, TUPLE_PROTOCOL)?, PROTOCOL)?.first()?,
        original: parse_tuple(original)?,
        reply: parse_tuple(attr(body, REPLY)?)?,
        is_answered: wire::be32(attr(body, STATUS)?)? & SEEN_REPLY != 0,
        is_established: matches!(state, Some([ESTABLISHED..=CLOSE_WAIT])),
    })
}
