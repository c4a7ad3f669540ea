//! Constants and types for all kinds of entries.

use std::net::IpAddr;

use crate::row::Row;

/// The protocol number on everything that we create (`rtm_protocol`, `IFA_PROTO`, `NDA_PROTOCOL`). iproute2 has no name for
/// it.
pub const PROTOCOL: u8 = 112;

pub const AF_INET: u8 = 2;
pub const AF_BRIDGE: u8 = 7;
pub const AF_INET6: u8 = 10;

pub fn family(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { AF_INET } else { AF_INET6 }
}

/// An entry that exists in the kernel.
#[derive(Clone, Debug, PartialEq)]
pub struct ObservedEntry {
    pub row: Row,
    /// It carries our protocol number. Forwarding entries cannot; they are ours if their device is.
    pub ours: bool,
    /// False for neighbours and forwarding entries that the kernel learned, and for an address that has lost a route.
    pub permanent: bool,
}
