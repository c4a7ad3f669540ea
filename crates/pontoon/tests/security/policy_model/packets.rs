//! Builds IP packets that no ordinary socket sends.

use std::net::{IpAddr, SocketAddr};

const TCP: u8 = 6;
const UDP: u8 = 17;
pub const FIN: u16 = 0x01;
pub const SYN: u16 = 0x02;
pub const RST: u16 = 0x04;
pub const ACK: u16 = 0x10;

fn words(words: &[u16]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_be_bytes()).collect()
}

fn addresses(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    [octets(from), octets(to)].concat()
}

fn pseudo_header(from: SocketAddr, to: SocketAddr, protocol: u8, payload: &[u8]) -> Vec<u8> {
    [
        addresses(from, to),
        words(&[protocol.into(), payload.len() as u16]),
    ]
    .concat()
}

/// Writes the checksum of `prefix` and `payload`, whose lengths are even, into the payload.
fn with_checksum(prefix: &[u8], mut payload: Vec<u8>, offset: usize) -> Vec<u8> {
    let pairs = prefix.chunks(2).chain(payload.chunks(2));
    let sum: u32 = pairs
        .map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]])))
        .sum();
    let checksum = !((sum % 0xffff) as u16);
    payload[offset..][..2].copy_from_slice(&checksum.to_be_bytes());
    payload
}

/// Adds an IP header. The kernel fills in IPv4's checksum.
fn ip(from: SocketAddr, to: SocketAddr, protocol: u8, payload: &[u8]) -> Vec<u8> {
    let len = payload.len() as u16;
    let protocol = u16::from(protocol);
    let header = if to.is_ipv6() {
        words(&[0x6000, 0, len, (protocol << 8) | 64])
    } else {
        words(&[0x4500, 20 + len, 0, 0, (64 << 8) | protocol, 0])
    };
    [&header, &addresses(from, to), payload].concat()
}

fn datagram(from: SocketAddr, to: SocketAddr, data: &[u8]) -> Vec<u8> {
    let header = words(&[from.port(), to.port(), 8 + data.len() as u16, 0]);
    let datagram = [&header, data].concat();
    with_checksum(&pseudo_header(from, to, UDP, &datagram), datagram, 6)
}

/// Builds the fragments of a UDP datagram, in order.
pub fn fragments(from: SocketAddr, to: SocketAddr, id: u16, data: &[u8]) -> Vec<Vec<u8>> {
    const SIZE: usize = 1200;
    let datagram = datagram(from, to, data);
    let fragment = |(index, part): (usize, &[u8])| {
        let offset = (index * SIZE) as u16;
        let more = u16::from((index + 1) * SIZE < datagram.len());
        if to.is_ipv6() {
            let header = words(&[u16::from(UDP) << 8, offset | more, 0, id]);
            return ip(from, to, 44, &[&header, part].concat());
        }
        let mut packet = ip(from, to, UDP, part);
        packet[4..8].copy_from_slice(&words(&[id, (more << 13) | (offset / 8)]));
        packet
    };
    datagram.chunks(SIZE).enumerate().map(fragment).collect()
}

pub fn segment(from: SocketAddr, to: SocketAddr, flags: u16, data: &[u8]) -> Vec<u8> {
    let header = words(&[
        from.port(),
        to.port(),
        0,
        1,
        0,
        1,
        0x5000 | flags,
        1024,
        0,
        0,
    ]);
    let segment = [&header, data].concat();
    let segment = with_checksum(&pseudo_header(from, to, TCP, &segment), segment, 16);
    ip(from, to, TCP, &segment)
}

/// Builds an ICMP error that quotes a datagram in the opposite direction.
pub fn port_unreachable(from: SocketAddr, to: SocketAddr, data: &[u8]) -> Vec<u8> {
    let quoted = ip(to, from, UDP, &datagram(to, from, data));
    if to.is_ipv4() {
        let error = [words(&[0x0303, 0, 0, 0]), quoted].concat();
        return ip(from, to, 1, &with_checksum(&[], error, 2));
    }
    let error = [words(&[0x0104, 0, 0, 0]), quoted].concat();
    let error = with_checksum(&pseudo_header(from, to, 58, &error), error, 2);
    ip(from, to, 58, &error)
}
