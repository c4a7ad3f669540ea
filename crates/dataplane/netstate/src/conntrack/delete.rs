//! Deletes connection tracking entries whose translation is out of date.
//!
//! A connection keeps the translation of its first packet. Without deletion, a peer that keeps sending would still reach a
//! removed container, or the container that has its address now, and a UDP sender would not notice that a port was
//! published or withdrawn.

use std::net::IpAddr;

use rustix::io::Errno;

use super::attributes::{
    DELETE, DESTINATION_PORT, FILTER, GET, GET_STATS, ID, NFGENMSG, ORIGINAL, PROTOCOL, REPLY,
    STATS_ENTRIES, STATUS, TUPLE_IP, TUPLE_PROTOCOL, family, source_address,
};
use crate::netlink::wire::{self, Msg, attr};
use crate::netlink::{Nack, Socket};

/// Selects connection tracking entries to delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConntrackFilter {
    /// Connections that this address opened, and those that it answers, even behind a translation.
    Address(IpAddr),
    /// UDP packets sent to this address and a port from the first to the last. An unspecified address stands for all
    /// addresses of its family.
    UdpPorts(IpAddr, u16, u16),
    /// The same, without the flows whose destination is translated.
    UntranslatedUdpPorts(IpAddr, u16, u16),
}

// Bits that say which fields of a tuple to compare (net/netfilter/nf_conntrack_netlink.c).
const BY_SOURCE: u32 = 1;
const BY_DESTINATION: u32 = 1 << 1;
const BY_PROTOCOL: u32 = 1 << 3;
const BY_DESTINATION_PORT: u32 = 1 << 5;

const UDP: u8 = 17;
/// A bit of an entry's status.
pub const DST_NAT: u32 = 1 << 5;

/// Up to this size the whole table is dumped once and filtered here.
///
/// The kernel walks its whole hash table for each request, which takes some milliseconds even if it is almost empty.
const SMALL_TABLE: u32 = 10_000;

/// The fields to compare in one direction of a connection.
///
/// The kernel filters by them since Linux 5.9. Older ones return everything, so results are always compared again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tuple {
    source: Option<IpAddr>,
    destination: Option<IpAddr>,
    udp_ports: Option<(u16, u16)>,
}

impl ConntrackFilter {
    fn address(&self) -> IpAddr {
        match self {
            Self::Address(ip) | Self::UdpPorts(ip, ..) | Self::UntranslatedUdpPorts(ip, ..) => *ip,
        }
    }

    /// Directions and their tuples. A connection is selected if one of them matches.
    fn tuples(&self) -> Vec<(u16, Tuple)> {
        match *self {
            Self::Address(ip) => {
                let from = Tuple {
                    source: Some(ip),
                    ..Tuple::default()
                };
                vec![(ORIGINAL, from), (REPLY, from)]
            }
            Self::UdpPorts(ip, first, last) | Self::UntranslatedUdpPorts(ip, first, last) => {
                let to = Tuple {
                    destination: Some(ip).filter(|ip| !ip.is_unspecified()),
                    udp_ports: Some((first, last)),
                    ..Tuple::default()
                };
                vec![(ORIGINAL, to)]
            }
        }
    }
}

impl Tuple {
    fn put(&self, msg: &mut Msg, direction: u16) {
        let mut flags = 0;
        msg.nest(direction, |msg| {
            msg.nest(TUPLE_IP, |msg| {
                for (address, offset, flag) in [
                    (self.source, 0, BY_SOURCE),
                    (self.destination, 1, BY_DESTINATION),
                ] {
                    if let Some(ip) = address {
                        msg.put(source_address(ip) + offset, &wire::ip_bytes(ip));
                        flags |= flag;
                    }
                }
            });
            if let Some((first, last)) = self.udp_ports {
                msg.nest(TUPLE_PROTOCOL, |msg| {
                    msg.u8(PROTOCOL, UDP);
                    flags |= BY_PROTOCOL;
                    if first == last {
                        msg.put(DESTINATION_PORT, &first.to_be_bytes());
                        flags |= BY_DESTINATION_PORT;
                    }
                });
            }
        });
        msg.nest(FILTER, |msg| {
            // CTA_FILTER_ORIG_FLAGS and CTA_FILTER_REPLY_FLAGS have the same numbers as their tuples.
            msg.u32(direction, flags);
        });
    }

    fn matches(&self, tuple: &[u8]) -> bool {
        let same = |wanted: Option<IpAddr>, offset: u16| {
            wanted.is_none_or(|ip| {
                let found =
                    attr(tuple, TUPLE_IP).and_then(|v| attr(v, source_address(ip) + offset));
                found.and_then(wire::ip) == Some(ip)
            })
        };
        let to_port = self.udp_ports.is_none_or(|(first, last)| {
            attr(tuple, TUPLE_PROTOCOL).is_some_and(|v| {
                let port = attr(v, DESTINATION_PORT).and_then(|p| p.try_into().ok());
                let port = port.map(u16::from_be_bytes);
                attr(v, PROTOCOL) == Some(&[UDP])
                    && port.is_some_and(|p| (first..=last).contains(&p))
            })
        });
        same(self.source, 0) && same(self.destination, 1) && to_port
    }
}

fn message(kind: u16, family: u8) -> Msg {
    Msg::new(kind, 0, &[family, 0, 0, 0])
}

/// Deletes the selected connections in the socket's namespace and returns how many there were. `each` gets their attributes.
pub fn delete(
    socket: &mut Socket,
    filters: &[ConntrackFilter],
    mut each: impl FnMut(&[u8]),
) -> Result<usize, Nack> {
    let selected = filters.iter().flat_map(|filter| {
        let tuples = filter.tuples().into_iter();
        tuples.map(move |(direction, tuple)| (filter, direction, tuple))
    });
    let selected: Vec<(&ConntrackFilter, u16, Tuple)> = selected.collect();
    let mut found = Vec::new();
    if selected.len() > 1 && count(socket)? <= SMALL_TABLE {
        found = socket.dump(Msg::new(GET, 0, &[0; NFGENMSG]))?;
    } else {
        for (filter, direction, tuple) in &selected {
            let mut request = message(GET, family(filter.address()));
            tuple.put(&mut request, *direction);
            found.extend(socket.dump(request)?);
        }
    }
    let mut deletions = Vec::new();
    for (_, body) in found {
        let Some((&[kind, ..], body)) = body.split_first_chunk::<NFGENMSG>() else {
            continue;
        };
        let status = attr(body, STATUS).and_then(wire::be32).unwrap_or(0);
        let matches = selected.iter().any(|(filter, direction, tuple)| {
            let is_spared = status & DST_NAT != 0
                && matches!(filter, ConntrackFilter::UntranslatedUdpPorts(..));
            !is_spared
                && family(filter.address()) == kind
                && attr(body, *direction).is_some_and(|found| tuple.matches(found))
        });
        // Tuple and id together identify this very connection, not a later one with the same tuple.
        if let (Some(original), Some(id), true) = (attr(body, ORIGINAL), attr(body, ID), matches) {
            let mut delete = message(DELETE, kind);
            delete.nest(ORIGINAL, |msg| {
                msg.raw(original);
            });
            delete.put(ID, id);
            deletions.push(delete);
            each(body);
        }
    }
    let mut deleted = 0;
    for answer in socket.batch(deletions) {
        match answer {
            Ok(_) => deleted += 1,
            // It ended in the meantime, or was found in both directions.
            Err(nack) if nack.errno == Errno::NOENT => {}
            Err(nack) => return Err(nack),
        }
    }
    Ok(deleted)
}

/// The number of tracked connections in the socket's namespace.
pub(super) fn count(socket: &mut Socket) -> Result<u32, Nack> {
    let answer = socket.request(Msg::new(GET_STATS, 0, &[0; NFGENMSG]))?;
    let body = answer.as_ref().and_then(|(_, body)| body.get(NFGENMSG..));
    let entries = body.and_then(|body| attr(body, STATS_ENTRIES));
    Ok(entries.and_then(wire::be32).unwrap_or(u32::MAX))
}
