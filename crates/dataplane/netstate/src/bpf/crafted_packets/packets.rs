//! Builds Ethernet frames. Only IPv4 headers get a checksum: the programs check none.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::row::Mac;

/// The length of an Ethernet header.
pub const ETHERNET: usize = 14;
pub const TCP: u8 = 6;
pub const UDP: u8 = 17;
pub const FIN: u8 = 0x01;
pub const SYN: u8 = 0x02;
pub const RST: u8 = 0x04;
pub const ACK: u8 = 0x10;
pub const VXLAN_PORT: u16 = 4789;
/// A test run takes every packet for Ethernet. In a bare IPv4 packet, this source address puts the
/// EtherType of IPv4 where the kernel looks for it.
pub const TUN_SOURCE: Ipv4Addr = Ipv4Addr::new(8, 0, 0, 1);

/// A sender or receiver.
#[derive(Clone, Copy)]
pub struct Party {
    pub mac: Mac,
    pub ip: IpAddr,
}

impl Party {
    /// Returns a container in 10.0.0.0/24 or fd00::/64.
    pub fn container(number: u8, v6: bool) -> Self {
        let ip = if v6 {
            Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, number.into()).into()
        } else {
            Ipv4Addr::new(10, 0, 0, number).into()
        };
        let mac = Mac([2, 0, 0, 0, 0, number]);
        Self { mac, ip }
    }

    /// Returns a host. It has the MAC of `lo`, so that frames to it count as `PACKET_HOST`.
    pub fn host(ip: Ipv4Addr) -> Self {
        Self {
            mac: Mac([0; 6]),
            ip: ip.into(),
        }
    }

    pub fn octets(self) -> Vec<u8> {
        match self.ip {
            IpAddr::V4(ip) => ip.octets().into(),
            IpAddr::V6(ip) => ip.octets().into(),
        }
    }
}

fn words(words: &[u16]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_be_bytes()).collect()
}

pub fn ethernet(from: Party, to: Party, ether_type: u16, payload: &[u8]) -> Vec<u8> {
    [&to.mac.0, &from.mac.0, &words(&[ether_type])[..], payload].concat()
}

pub fn arp_request(from: Party, to: Party) -> Vec<u8> {
    let header = words(&[1, 0x0800, 0x0604, 1]);
    let request = [
        header,
        from.mac.0.into(),
        from.octets(),
        vec![0; 6],
        to.octets(),
    ];
    ethernet(from, to, 0x0806, &request.concat())
}

pub fn ip(from: Party, to: Party, protocol: u8, payload: &[u8]) -> Vec<u8> {
    let len = payload.len() as u16;
    let rest = [&from.octets(), &to.octets(), payload].concat();
    if from.ip.is_ipv6() {
        let packet = [words(&[0x6000, 0, len]), vec![protocol, 64], rest];
        return ethernet(from, to, 0x86dd, &packet.concat());
    }
    let packet = [
        words(&[0x4500, 20 + len, 0, 0]),
        vec![64, protocol, 0, 0],
        rest,
    ];
    with_checksum(ethernet(from, to, 0x0800, &packet.concat()))
}

/// Overwrites bytes at an offset from the start of the IP header.
pub fn patched(frame: &[u8], offset: usize, bytes: &[u8]) -> Vec<u8> {
    let mut frame = frame.to_vec();
    frame[ETHERNET + offset..][..bytes.len()].copy_from_slice(bytes);
    with_checksum(frame)
}

fn with_checksum(mut frame: Vec<u8>) -> Vec<u8> {
    let packet = &mut frame[ETHERNET..];
    if packet[0] >> 4 == 4 {
        packet[10..12].fill(0);
        let header = packet[..usize::from(packet[0] & 15) * 4]
            .as_chunks()
            .0
            .iter();
        let sum: u32 = header
            .map(|word| u32::from(u16::from_be_bytes(*word)))
            .sum();
        let sum = (sum & 0xffff) + (sum >> 16);
        let checksum = !(sum + (sum >> 16)) as u16;
        packet[10..12].copy_from_slice(&checksum.to_be_bytes());
    }
    frame
}

pub fn tcp_header(from_port: u16, to_port: u16, flags: u8) -> Vec<u8> {
    let flags = 0x5000 | u16::from(flags);
    words(&[from_port, to_port, 0, 1, 0, 1, flags, 1024, 0, 0])
}

pub fn tcp(from: Party, from_port: u16, to: Party, to_port: u16, flags: u8) -> Vec<u8> {
    ip(from, to, TCP, &tcp_header(from_port, to_port, flags))
}

pub fn datagram(from_port: u16, to_port: u16, data: &[u8]) -> Vec<u8> {
    let header = words(&[from_port, to_port, 8 + data.len() as u16, 0]);
    [&header, data].concat()
}

pub fn udp(from: Party, from_port: u16, to: Party, to_port: u16) -> Vec<u8> {
    ip(from, to, UDP, &datagram(from_port, to_port, b"data"))
}

/// Builds ICMP or ICMPv6. `body` follows the first eight bytes.
pub fn icmp(from: Party, to: Party, kind: u8, body: &[u8]) -> Vec<u8> {
    let protocol = if from.ip.is_ipv6() { 58 } else { 1 };
    ip(
        from,
        to,
        protocol,
        &[&[kind, 0, 0, 0, 0, 0, 0, 0], body].concat(),
    )
}

/// Builds a fragment of a UDP datagram that more fragments follow. `offset` counts bytes.
pub fn fragment(from: Party, to: Party, id: u16, offset: u16, part: &[u8]) -> Vec<u8> {
    if from.ip.is_ipv6() {
        let header = words(&[u16::from(UDP) << 8, offset | 1, 0, id]);
        return ip(from, to, 44, &[&header, part].concat());
    }
    patched(
        &ip(from, to, UDP, part),
        4,
        &words(&[id, 0x2000 | (offset / 8)]),
    )
}

pub fn vxlan(from: Ipv4Addr, to: Ipv4Addr, vni: u32, frame: &[u8]) -> Vec<u8> {
    let data = [&[8, 0, 0, 0], &(vni << 8).to_be_bytes(), frame].concat();
    ip(
        Party::host(from),
        Party::host(to),
        UDP,
        &datagram(40000, VXLAN_PORT, &data),
    )
}
