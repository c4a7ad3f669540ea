//! Where the headers of a packet are, and the fields in them that differ between segments of one stream.
//!
//! ```text
//!   IP  TCP  data                                       0 = ip    l4
//!   IP  UDP  VXLAN  Ethernet  IP  TCP  data             0   outer_l4              ip    l4
//! ```

use std::ops::Range;

use crate::checksum::Sum;

const UDP_HEADER: usize = 8;
/// Without options.
const TCP_HEADER: usize = 20;
/// A VXLAN header and an Ethernet header.
const VXLAN_AND_ETHERNET: usize = 8 + 14;
/// The longest headers that are understood: IPv6, UDP, VXLAN, Ethernet, IPv6, and TCP with options.
pub const MAX_HEADERS: usize = 40 + UDP_HEADER + VXLAN_AND_ETHERNET + 40 + 60;
pub const TCP: u8 = 6;
pub const UDP: u8 = 17;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// Start of the UDP header of a VXLAN packet. Its IP header is at 0.
    pub outer_l4: Option<usize>,
    /// Start of the IP header before the TCP or UDP header.
    pub ip: usize,
    /// Start of the TCP or UDP header.
    pub l4: usize,
    pub protocol: u8,
}

impl Layout {
    /// Finds the headers of a TCP or UDP packet, which may be inside a VXLAN packet to this port. Returns `None` for any other
    /// packet, for fragments, and if lengths are wrong.
    pub fn of(packet: &[u8], vxlan_port: Option<u16>) -> Option<Self> {
        let (l4, protocol) = ip_header(packet)?;
        let direct = Self {
            outer_l4: None,
            ip: 0,
            l4,
            protocol,
        };
        let found = match protocol {
            UDP if vxlan_port.is_some_and(|port| number(packet, l4 + 2) == Some(port)) => {
                // A zero checksum, so that the segments' outer headers differ in their lengths only.
                if number(packet, l4 + 6)? != 0 {
                    return None;
                }
                let ip = l4 + UDP_HEADER + VXLAN_AND_ETHERNET;
                let (inner_l4, protocol) = ip_header(packet.get(ip..)?)?;
                Self {
                    outer_l4: Some(l4),
                    ip,
                    l4: ip + inner_l4,
                    protocol,
                }
            }
            _ => direct,
        };
        let is_known = match found.protocol {
            TCP => true,
            UDP => found.l4 + usize::from(number(packet, found.l4 + 4)?) == packet.len(),
            _ => false,
        };
        (is_known && found.headers(packet)? <= packet.len()).then_some(found)
    }

    /// The length of all headers.
    pub fn headers(&self, packet: &[u8]) -> Option<usize> {
        let len = match self.protocol {
            TCP => usize::from(packet.get(self.l4 + 12)? >> 4) * 4,
            _ => return Some(self.l4 + UDP_HEADER),
        };
        (len >= TCP_HEADER).then_some(self.l4 + len)
    }

    /// Writes the lengths that a packet of `len` bytes has into its headers, adds `id` to the IDs of IPv4 headers, and
    /// corrects these headers' checksums.
    pub fn set_lengths(&self, headers: &mut [u8], len: usize, id: u16) {
        if let Some(outer) = self.outer_l4 {
            set_ip_length(&mut headers[..outer], len, id);
            set_number(headers, outer + 4, (len - outer) as u16);
        }
        set_ip_length(&mut headers[self.ip..self.l4], len - self.ip, id);
        if self.protocol == UDP {
            set_number(headers, self.l4 + 4, (len - self.l4) as u16);
        }
    }

    /// The sum over the pseudo header for a packet of `len` bytes: addresses, protocol, and length of the TCP or UDP part.
    pub fn pseudo_header(&self, headers: &[u8], len: usize) -> Sum {
        let addresses = match headers[self.ip] >> 4 {
            4 => self.ip + 12..self.ip + 20,
            _ => self.ip + 8..self.ip + 40,
        };
        Sum::default()
            .bytes(&headers[addresses])
            .number(self.protocol.into())
            .number((len - self.l4) as u16)
    }

    pub fn checksum_field(&self) -> Range<usize> {
        let offset = self.l4 + self.checksum_offset();
        offset..offset + 2
    }

    pub fn checksum_offset(&self) -> usize {
        match self.protocol {
            TCP => 16,
            _ => 6,
        }
    }
}

/// Returns the length of an IP header without options and the protocol after it. The packet must be as long as the header
/// says, and no fragment.
fn ip_header(packet: &[u8]) -> Option<(usize, u8)> {
    match packet.first()? {
        0x45 => {
            let fragment = number(packet, 6)? & 0x3fff != 0;
            let complete = usize::from(number(packet, 2)?) == packet.len();
            (complete && !fragment).then_some((20, *packet.get(9)?))
        }
        first if first >> 4 == 6 => {
            let complete = usize::from(number(packet, 4)?) + 40 == packet.len();
            complete.then_some((40, *packet.get(6)?))
        }
        _ => None,
    }
}

fn set_ip_length(header: &mut [u8], len: usize, id: u16) {
    if header[0] >> 4 != 4 {
        return set_number(header, 4, (len - header.len()) as u16);
    }
    set_number(header, 2, len as u16);
    let old_id = number(header, 4).unwrap_or_default();
    set_number(header, 4, old_id.wrapping_add(id));
    header[10..12].fill(0);
    let checksum = Sum::default().bytes(header).complement();
    header[10..12].copy_from_slice(&checksum);
}

pub fn number(packet: &[u8], at: usize) -> Option<u16> {
    let bytes = packet.get(at..at + 2)?;
    Some(u16::from_be_bytes([bytes[0], bytes[1]]))
}

pub fn set_number(packet: &mut [u8], at: usize, value: u16) {
    packet[at..at + 2].copy_from_slice(&value.to_be_bytes());
}
