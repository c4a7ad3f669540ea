//! Messages and attributes of `linux/netfilter/nfnetlink_conntrack.h`.

use std::net::IpAddr;

/// Size of `struct nfgenmsg`.
pub const NFGENMSG: usize = 4;

/// `IPCTNL_MSG_CT_GET`, with the number of the conntrack subsystem.
pub const GET: u16 = 0x101;
pub const DELETE: u16 = 0x102;
pub const GET_STATS: u16 = 0x105;

pub const ORIGINAL: u16 = 1;
pub const REPLY: u16 = 2;
pub const STATUS: u16 = 3;
pub const PROTOCOL_INFO: u16 = 4;
pub const ID: u16 = 12;
pub const LABELS: u16 = 22;
pub const FILTER: u16 = 25;

pub const STATS_ENTRIES: u16 = 1;

pub const TUPLE_IP: u16 = 1;
pub const TUPLE_PROTOCOL: u16 = 2;
pub const PROTOCOL: u16 = 1;
pub const SOURCE_PORT: u16 = 2;
pub const DESTINATION_PORT: u16 = 3;

/// `CTA_IP_V4_SRC` or `CTA_IP_V6_SRC`. The attribute of the destination address has the next number.
pub fn source_address(ip: IpAddr) -> u16 {
    if ip.is_ipv4() { 1 } else { 3 }
}

pub fn family(ip: IpAddr) -> u8 {
    let family = if ip.is_ipv4() {
        libc::AF_INET
    } else {
        libc::AF_INET6
    };
    family as u8
}
