//! Probes for segmentation offload: TCP packets to a closed port, outside any connection.
//!
//! The other kernel answers each segment that arrives intact with a reset, whose acknowledgement number says where the segment
//! ended (RFC 9293, 3.10.7.1). So a reset for the end of a long packet proves that it was split correctly.

use std::io;
use std::net::{IpAddr, SocketAddr};

use engine_types::Result;
use etherparse::checksum::Sum16BitWords;
use etherparse::{IpNumber, Ipv4Header, TcpHeader, TcpHeaderSlice};
use netstate::{KernelNetwork, frame};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::time::timeout;

use super::ingress_path::{ANSWER_TIMEOUT, CLOSED_PORT, IngressPath, TRIES, failed};
use crate::ip;

/// Data bytes of a segment: fits any path.
const SEGMENT: u16 = 512;
const SEGMENTS: u16 = 8;

/// Whether the end of a packet arrives. A `long` one must be split into segments on the way, a short one is a single segment.
pub(super) async fn is_answered(
    kernel: &dyn KernelNetwork,
    path: &IngressPath,
    long: bool,
) -> Result<bool> {
    let ((own, own_mac), (to, mac)) = (path.own, path.to);
    let v6 = own.is_ipv6();
    // Reserves a port, so that nobody else uses it meanwhile.
    let reserve = move || {
        let address = SocketAddr::new(own, 0);
        let domain = Domain::for_address(address);
        let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
        socket.bind(&address.into())?;
        let port = socket.local_addr()?.as_socket().map_or(0, |at| at.port());
        Ok((socket, port))
    };
    let (_reserved, port) = path.run(kernel, reserve).await?;
    let socket = path.raw_socket(kernel, Protocol::TCP).await?;
    let length = if long { SEGMENT * SEGMENTS } else { SEGMENT };
    for number in 1..=TRIES {
        // Different sequence numbers tell the answers to different packets apart.
        let first = u32::from(number) << 16;
        let packet = packet((own, port), to, first, length);
        let (link, segment) = (path.link.clone(), long.then_some(SEGMENT));
        let send = move || frame::send_tcp(&link, [own_mac, mac], v6, segment, &packet);
        path.run(kernel, send).await?;
        let end = first + u32::from(length);
        let answer = async {
            let mut buffer = [0; 128];
            loop {
                let received = socket.recv(&mut buffer).await?;
                if parse_reset(v6, &buffer[..received]) == Some((port, end)) {
                    return io::Result::Ok(());
                }
            }
        };
        if let Ok(answer) = timeout(ANSWER_TIMEOUT, answer).await {
            return answer.map(|()| true).map_err(failed);
        }
    }
    Ok(false)
}

/// Builds an IP packet with a TCP segment. It has no `ACK` flag, so the reset has an acknowledgement number. The TCP checksum
/// field holds the sum of the pseudo-header, as [`frame::send_tcp`] wants it.
fn packet((own, port): (IpAddr, u16), to: IpAddr, first: u32, length: u16) -> Vec<u8> {
    let mut tcp = TcpHeader::new(port, CLOSED_PORT, first, u16::MAX);
    tcp.psh = true;
    let tcp_length = tcp.header_len_u16() + length;
    let mut packet = ip::header(own, to, IpNumber::TCP, tcp_length);
    // The header of either family ends with the two addresses.
    let addresses = if own.is_ipv6() { 32 } else { 8 };
    let pseudo_header = Sum16BitWords::new()
        .add_slice(&packet[packet.len() - addresses..])
        .add_2bytes([0, IpNumber::TCP.0])
        .add_2bytes(tcp_length.to_be_bytes());
    tcp.checksum = !u16::from_be(pseudo_header.ones_complement());
    packet.extend(tcp.to_bytes());
    packet.extend((0..length).map(|n| n as u8));
    packet
}

/// Parses a packet from a raw TCP socket; `None` if it is no reset. Returns its destination port and acknowledgement number.
/// Packets from IPv4 sockets start with the IP header, those from IPv6 sockets with the TCP header.
pub(crate) fn parse_reset(v6: bool, packet: &[u8]) -> Option<(u16, u32)> {
    let segment = match v6 {
        true => packet,
        false => Ipv4Header::from_slice(packet).ok()?.1,
    };
    let tcp = TcpHeaderSlice::from_slice(segment).ok()?;
    tcp.rst()
        .then(|| (tcp.destination_port(), tcp.acknowledgment_number()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TCP: u8 = 6;
    const HEADER: usize = 20;

    fn checksum(bytes: &[u8]) -> u16 {
        u16::from_be(Sum16BitWords::new().add_slice(bytes).ones_complement())
    }

    #[test]
    fn probe_has_valid_checksums() {
        for (own, to, ip) in [("10.0.0.2", "10.0.0.3", 20), ("fd00::2", "fd00::3", 40)] {
            let (own, to) = (own.parse().unwrap(), to.parse().unwrap());
            let packet = packet((own, 4000), to, 7 << 16, 512);
            assert_eq!(packet.len(), ip + HEADER + 512);
            if ip == 20 {
                assert_eq!(checksum(&packet[..20]), 0);
            }
            let octets = |a: IpAddr| match a {
                IpAddr::V4(a) => a.octets().to_vec(),
                IpAddr::V6(a) => a.octets().to_vec(),
            };
            let pseudo = [octets(own), octets(to), vec![0, TCP, 2, 20]].concat();
            // A NIC replaces the pseudo-header's sum with the checksum of the segment that contains it.
            let mut segment = packet[ip..].to_vec();
            let sum = checksum(&segment);
            segment[16..18].copy_from_slice(&sum.to_be_bytes());
            assert_eq!(checksum(&[pseudo, segment].concat()), 0);
        }
    }

    #[test]
    fn reset_says_which_segment_arrived() {
        let tcp = [
            0, 9, 0x0f, 0xa0, 0, 0, 0, 0, 0, 7, 2, 0, 0x50, 0x14, 0, 0, 0, 0, 0, 0,
        ];
        assert_eq!(parse_reset(true, &tcp), Some((4000, 0x70200)));
        let ip = [&[0x46][..], &[0; 23], &tcp].concat();
        assert_eq!(parse_reset(false, &ip), Some((4000, 0x70200)));
        let mut other = tcp;
        other[13] = 0x10;
        assert_eq!(parse_reset(true, &other), None);
        assert_eq!(parse_reset(false, &[0x4f]), None);
        assert_eq!(parse_reset(true, &tcp[..19]), None);
    }
}
