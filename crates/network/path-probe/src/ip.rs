//! IP headers for the packets that probes build themselves.

use std::net::IpAddr;

use etherparse::{IpNumber, Ipv4Header, Ipv6Header};

const HOP_LIMIT: u8 = 64;

/// Length of an IP header without options.
pub fn header_len(v6: bool) -> usize {
    if v6 {
        Ipv6Header::LEN
    } else {
        Ipv4Header::MIN_LEN
    }
}

/// Builds the header of a packet that must not be fragmented, with `length` bytes after it.
pub fn header(from: IpAddr, to: IpAddr, protocol: IpNumber, length: u16) -> Vec<u8> {
    if let (IpAddr::V4(from), IpAddr::V4(to)) = (from, to) {
        let mut header = Ipv4Header {
            total_len: length.saturating_add(Ipv4Header::MIN_LEN_U16),
            dont_fragment: true,
            time_to_live: HOP_LIMIT,
            protocol,
            source: from.octets(),
            destination: to.octets(),
            ..Ipv4Header::default()
        };
        header.header_checksum = header.calc_header_checksum();
        return header.to_bytes().to_vec();
    }
    let header = Ipv6Header {
        payload_length: length,
        next_header: protocol,
        hop_limit: HOP_LIMIT,
        source: ipv6_octets(from),
        destination: ipv6_octets(to),
        ..Ipv6Header::default()
    };
    header.to_bytes().to_vec()
}

fn ipv6_octets(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    }
}
