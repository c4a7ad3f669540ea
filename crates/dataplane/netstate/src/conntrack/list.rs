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
const TCP_FLAGS_ORIGINAL: u16 = 4;
const CLOSED_FIRST: u8 = 4;
const ESTABLISHED: u8 = 3;
const CLOSE_WAIT: u8 = 5;
const LAST_ACK: u8 = 6;
const TIME_WAIT: u8 = 7;
const CLOSE: u8 = 8;

pub struct Entry {
    pub protocol: u8,
    /// Source and destination of the first packet, before any translation.
    pub original: (SocketAddr, SocketAddr),
    /// Source and destination of a reply, before any translation.
    pub reply: (SocketAddr, SocketAddr),
    pub is_answered: bool,
}

/// Whether the client of a TCP connection still waits for its server.
pub enum Waiting {
    Yes,
    /// The client has closed its side. If it repeated its FIN, as a tail loss probe often does, conntrack took that for the server's FIN.
    Perhaps,
}

pub fn list(socket: &mut Socket) -> Result<Vec<Entry>, Nack> {
    // A dump walks the table of the whole host.
    if count(socket)? == 0 {
        return Ok(Vec::new());
    }
    let replies = socket.dump(Msg::new(GET, 0, &[0; NFGENMSG]))?;
    Ok(replies
        .iter()
        .filter_map(|(_, body)| body.get(NFGENMSG..))
        .filter(|body| !matches!(tcp_field(body, TCP_STATE), Some(TIME_WAIT | CLOSE)))
        .filter_map(parse)
        .collect())
}

fn tcp_field(body: &[u8], field: u16) -> Option<u8> {
    let tcp = attr(attr(body, PROTOCOL_INFO)?, INFO_TCP)?;
    attr(tcp, field)?.first().copied()
}

pub fn waiting(body: &[u8]) -> Option<Waiting> {
    match tcp_field(body, TCP_STATE)? {
        ESTABLISHED..=CLOSE_WAIT => Some(Waiting::Yes),
        LAST_ACK | TIME_WAIT if tcp_field(body, TCP_FLAGS_ORIGINAL)? & CLOSED_FIRST != 0 => {
            Some(Waiting::Perhaps)
        }
        _ => None,
    }
}

pub fn parse(body: &[u8]) -> Option<Entry> {
    let original = attr(body, ORIGINAL)?;
    Some(Entry {
        protocol: *attr(attr(original, TUPLE_PROTOCOL)?, PROTOCOL)?.first()?,
        original: parse_tuple(original)?,
        reply: parse_tuple(attr(body, REPLY)?)?,
        is_answered: wire::be32(attr(body, STATUS)?)? & SEEN_REPLY != 0,
    })
}
