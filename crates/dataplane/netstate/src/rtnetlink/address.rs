//! IP addresses of links: `RTM_NEWADDR` and related messages.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

use super::common::{ObservedEntry, PROTOCOL, family};
use crate::netlink::wire::{self, Msg, attr, ip_bytes};
use crate::row::{Ns, Row};

pub const RTM_NEWADDR: u16 = 20;
pub const RTM_DELADDR: u16 = 21;
const RTM_GETADDR: u16 = 22;

const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_LABEL: u16 = 3;
const IFA_BROADCAST: u16 = 4;
/// Kernels before 5.18 ignore it, so leftover addresses are not recognised or removed there.
const IFA_PROTO: u16 = 11;
/// Skips duplicate address detection, so that the address can be used at once. IPAM already made sure that it is unique.
const IFA_F_NODAD: u8 = 2;

/// `RT_SCOPE_HOST`
const SCOPE_HOST: u8 = 254;

pub fn message(net: IpNet, index: u32, kind: u16, flags: u16) -> Msg {
    let scope = if net.addr().is_loopback() {
        SCOPE_HOST
    } else {
        0
    };
    let mut fixed = [
        family(net.addr()),
        net.prefix_len(),
        IFA_F_NODAD,
        scope,
        0,
        0,
        0,
        0,
    ];
    fixed[4..8].copy_from_slice(&index.to_ne_bytes());
    let mut msg = Msg::new(kind, flags, &fixed);
    let bytes = ip_bytes(net.addr());
    msg.put(IFA_LOCAL, &bytes).put(IFA_ADDRESS, &bytes);
    if let (IpNet::V4(v4), RTM_NEWADDR) = (net, kind)
        && v4.prefix_len() < 31
    {
        msg.put(IFA_BROADCAST, &v4.broadcast().octets());
    }
    if kind == RTM_NEWADDR {
        msg.u8(IFA_PROTO, PROTOCOL);
    }
    msg
}

pub fn dump() -> Msg {
    Msg::new(RTM_GETADDR, 0, &[0; 8])
}

/// Returns the address of a reply, and the index of its link.
pub fn address_and_link(body: &[u8]) -> Option<(IpAddr, u32)> {
    let rest = body.get(8..)?;
    let ip = attr(rest, IFA_LOCAL).or_else(|| attr(rest, IFA_ADDRESS))?;
    Some((wire::ip(ip)?, wire::u32_at(body, 4)?))
}

/// Like [`address_and_link`], with the length of the address's prefix.
pub fn prefix_and_link(body: &[u8]) -> Option<(IpNet, u32)> {
    let (ip, index) = address_and_link(body)?;
    Some((IpNet::new(ip, *body.get(1)?).ok()?, index))
}

pub fn flags_and_label(body: &[u8]) -> Option<(u32, String)> {
    let label = attr(body.get(8..)?, IFA_LABEL).map(wire::text);
    Some((u32::from(*body.get(2)?), label.unwrap_or_default()))
}

pub fn parse(body: &[u8], ns: &Ns, names: &BTreeMap<u32, String>) -> Option<ObservedEntry> {
    let (address, index) = prefix_and_link(body)?;
    let link = names.get(&index)?.clone();
    let rest = body.get(8..)?;
    Some(ObservedEntry {
        row: Row::Address {
            ns: ns.clone(),
            link,
            address,
        },
        ours: attr(rest, IFA_PROTO) == Some(&[PROTOCOL]),
        permanent: true,
    })
}
