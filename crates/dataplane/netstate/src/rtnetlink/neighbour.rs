//! Neighbour entries and forwarding entries of VXLAN devices: `RTM_NEWNEIGH` and related messages.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::common::{AF_BRIDGE, ObservedEntry, PROTOCOL, family};
use crate::netlink::wire::{self, Msg, attr, ip_bytes};
use crate::row::{Mac, Ns, Row};

pub const RTM_NEWNEIGH: u16 = 28;
pub const RTM_DELNEIGH: u16 = 29;
const RTM_GETNEIGH: u16 = 30;

const NDA_DST: u16 = 1;
const NDA_LLADDR: u16 = 2;
const NDA_PROTOCOL: u16 = 12;
const NUD_NOARP: u16 = 0x40;
const NUD_PERMANENT: u16 = 0x80;
const NTF_SELF: u8 = 2;

/// Size of `struct ndmsg`.
const NDMSG: usize = 12;

pub fn neighbour(ip: IpAddr, mac: Mac, index: u32, kind: u16, flags: u16) -> Msg {
    let mut msg = message(family(ip), 0, index, kind, flags);
    msg.put(NDA_DST, &ip_bytes(ip));
    if kind == RTM_NEWNEIGH {
        msg.put(NDA_LLADDR, &mac.0).u8(NDA_PROTOCOL, PROTOCOL);
    }
    msg
}

pub fn forwarding(mac: Mac, dst: IpAddr, index: u32, kind: u16, flags: u16) -> Msg {
    let mut msg = message(AF_BRIDGE, NTF_SELF, index, kind, flags);
    msg.put(NDA_LLADDR, &mac.0).put(NDA_DST, &ip_bytes(dst));
    msg
}

fn message(family: u8, ntf: u8, index: u32, kind: u16, flags: u16) -> Msg {
    let mut fixed = [0; NDMSG];
    fixed[0] = family;
    fixed[4..8].copy_from_slice(&index.to_ne_bytes());
    fixed[8..10].copy_from_slice(&NUD_PERMANENT.to_ne_bytes());
    fixed[10] = ntf;
    Msg::new(kind, flags, &fixed)
}

pub fn dump() -> Msg {
    Msg::new(RTM_GETNEIGH, 0, &[0; NDMSG])
}

/// Deletes a dumped neighbour entry, if the kernel has learned its MAC.
pub fn delete_learned(body: &[u8]) -> Option<Msg> {
    if wire::u16_at(body, 8)? & (NUD_NOARP | NUD_PERMANENT) != 0 {
        return None;
    }
    let rest = body.get(NDMSG..)?;
    let ip = wire::ip(attr(rest, NDA_DST)?)?;
    let mac = Mac(attr(rest, NDA_LLADDR)?.try_into().ok()?);
    Some(neighbour(ip, mac, wire::u32_at(body, 4)?, RTM_DELNEIGH, 0))
}

/// Requests the forwarding entries of one link.
pub fn dump_forwarding(index: u32) -> Msg {
    let mut fixed = [0; NDMSG];
    fixed[0] = AF_BRIDGE;
    fixed[4..8].copy_from_slice(&index.to_ne_bytes());
    Msg::new(RTM_GETNEIGH, 0, &fixed)
}

pub fn parse(body: &[u8], ns: &Ns, names: &BTreeMap<u32, String>) -> Option<ObservedEntry> {
    let link = names.get(&wire::u32_at(body, 4)?)?.clone();
    let permanent = wire::u16_at(body, 8)? & NUD_PERMANENT != 0;
    let rest = body.get(NDMSG..)?;
    let mac = attr(rest, NDA_LLADDR)
        .and_then(|v| v.try_into().ok())
        .map(Mac);
    let ip = attr(rest, NDA_DST).and_then(wire::ip);
    let ns = ns.clone();
    let (row, ours) = if *body.first()? == AF_BRIDGE {
        if *body.get(10)? & NTF_SELF == 0 {
            return None;
        }
        let (mac, dst) = (mac?, ip?);
        (Row::Fdb { ns, link, mac, dst }, true)
    } else {
        // A neighbour that is still being resolved has no MAC.
        let mac = mac.unwrap_or(Mac([0; 6]));
        let ip = ip?;
        let ours = attr(rest, NDA_PROTOCOL) == Some(&[PROTOCOL]);
        (Row::Neighbour { ns, link, ip, mac }, ours)
    };
    Some(ObservedEntry {
        row,
        ours,
        permanent,
    })
}
