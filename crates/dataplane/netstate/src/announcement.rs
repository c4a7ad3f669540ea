//! Tells the neighbours on a link who has an address now: by a gratuitous ARP request (RFC 5227), or by an unsolicited neighbour
//! advertisement (RFC 4861).

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use etherparse::icmpv6::NeighborAdvertisementHeader;
use etherparse::{ArpEthIpv4Packet, ArpOperation, EtherType, Icmpv6Type, PacketBuilder};

use crate::frame::{packet_socket, send};
use crate::netlink::{Protocol, Socket};
use crate::row::Mac;
use crate::rtnetlink::link;

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];
/// The type of the option with the target's MAC address, and its length in units of eight bytes.
const TARGET_MAC_OPTION: [u8; 2] = [2, 1];

/// The link is in the calling thread's network namespace. The addresses are its own, unless there is another `owner`.
pub fn announce_for(link: &str, owner: Option<Mac>, addresses: &[IpAddr]) -> io::Result<()> {
    let answer = Socket::open(Protocol::Route)?.request(link::get(link));
    let answer = answer.map_err(|nack| nack.errno)?;
    let mac = answer.and_then(|(_, body)| link::parse(&body)?.mac);
    let mac = mac.ok_or(io::ErrorKind::NotFound)?;
    let owner = owner.unwrap_or(mac);
    let socket = packet_socket()?;
    addresses.iter().try_for_each(|address| {
        let (ether_type, frame) = match address {
            IpAddr::V4(ip) => (EtherType::ARP, arp_request(mac, owner, *ip)?),
            IpAddr::V6(ip) => (EtherType::IPV6, advertisement(mac, owner, *ip)?),
        };
        send(&socket, link, ether_type.0, &frame)
    })
}

fn arp_request(from: Mac, owner: Mac, ip: Ipv4Addr) -> io::Result<Vec<u8>> {
    let request = ArpEthIpv4Packet {
        operation: ArpOperation::REQUEST,
        sender_mac: owner.0,
        sender_ipv4: ip.octets(),
        target_mac: [0; 6],
        target_ipv4: ip.octets(),
    };
    let mut frame = Vec::new();
    PacketBuilder::ethernet2(from.0, [0xff; 6])
        .arp(request.to_arp_packet())
        .write_to_vec(&mut frame)
        .map_err(io::Error::other)?;
    Ok(frame)
}

fn advertisement(from: Mac, owner: Mac, ip: Ipv6Addr) -> io::Result<Vec<u8>> {
    let flags = NeighborAdvertisementHeader {
        router: false,
        solicited: false,
        r#override: true,
    };
    let target = [&ip.octets()[..], &TARGET_MAC_OPTION, &owner.0].concat();
    let mut frame = Vec::new();
    PacketBuilder::ethernet2(from.0, ALL_NODES_MAC)
        .ipv6(ip.octets(), ALL_NODES.octets(), u8::MAX)
        .icmpv6(Icmpv6Type::NeighborAdvertisement(flags))
        .write_to_vec(&mut frame, &target)
        .map_err(io::Error::other)?;
    Ok(frame)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(frame: io::Result<Vec<u8>>) -> String {
        frame
            .unwrap()
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect()
    }

    #[test]
    fn frames_come_from_the_link_and_name_the_owner() {
        let from = Mac([2, 0, 0, 0, 0, 1]);
        let owner = Mac([2, 0, 0, 0, 0, 2]);
        assert_eq!(
            hex(arp_request(from, owner, [192, 0, 2, 7].into())),
            "ffffffffffff0200000000010806\
             0001080006040001020000000002c0000207000000000000c0000207"
        );
        assert_eq!(
            hex(advertisement(from, owner, "2001:db8::7".parse().unwrap())),
            "33330000000102000000000186dd\
             6000000000203aff20010db8000000000000000000000007ff020000000000000000000000000001\
             8800f91d2000000020010db80000000000000000000000070201020000000002"
        );
    }
}
