//! Tells the neighbours on a link who has an address now: by a gratuitous ARP request (RFC 5227), or by an unsolicited neighbour
//! advertisement (RFC 4861).

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::frame::{packet_socket, send};
use crate::netlink::{Protocol, Socket};
use crate::row::Mac;
use crate::rtnetlink::link;

const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;
const ICMPV6: u8 = 58;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// The link is in the calling thread's network namespace. The addresses are its own, unless there is another `owner`.
pub fn announce_for(link: &str, owner: Option<Mac>, addresses: &[IpAddr]) -> io::Result<()> {
    let answer = Socket::open(Protocol::Route)?.request(link::get(link));
    let answer = answer.map_err(|nack| nack.errno)?;
    let mac = answer.and_then(|(_, body)| link::parse(&body)?.mac);
    let mac = mac.ok_or(io::ErrorKind::NotFound)?;
    let owner = owner.unwrap_or(mac);
    let socket = packet_socket()?;
    addresses.iter().try_for_each(|address| {
        let (to, ether_type, packet) = match address {
            IpAddr::V4(ip) => ([0xff; 6], ARP, arp_request(owner, *ip)),
            IpAddr::V6(ip) => ([0x33, 0x33, 0, 0, 0, 1], IPV6, advertisement(owner, *ip)),
        };
        let frame = [&to[..], &mac.0, &ether_type.to_be_bytes(), &packet].concat();
        send(&socket, link, ether_type, &frame)
    })
}

fn arp_request(mac: Mac, ip: Ipv4Addr) -> Vec<u8> {
    // Ethernet, IPv4, the lengths of their addresses, request.
    let header = [0, 1, 8, 0, 6, 4, 0, 1];
    [&header[..], &mac.0, &ip.octets(), &[0; 6], &ip.octets()].concat()
}

fn advertisement(mac: Mac, ip: Ipv6Addr) -> Vec<u8> {
    // Type, code, checksum and the flag "override"; the target; the option with its MAC.
    let header = [136, 0, 0, 0, 0x20, 0, 0, 0];
    let mut message = [&header[..], &ip.octets(), &[2, 1], &mac.0].concat();
    let addresses = [ip.octets(), ALL_NODES.octets()].concat();
    let length = message.len() as u8;
    let summed = [&addresses[..], &[0, length, 0, ICMPV6], &message].concat();
    message[2..4].copy_from_slice(&checksum(&summed));
    let header = [0x60, 0, 0, 0, 0, length, ICMPV6, u8::MAX];
    [&header[..], &addresses, &message].concat()
}

/// Computes the internet checksum of an even number of bytes.
pub fn checksum(bytes: &[u8]) -> [u8; 2] {
    let (words, _) = bytes.as_chunks();
    let words = words.iter().map(|w| u32::from(u16::from_be_bytes(*w)));
    let fold = |sum: u32| (sum & 0xffff) + (sum >> 16);
    (!(fold(fold(words.sum())) as u16)).to_be_bytes()
}
