//! Echo requests (ping), their replies, and routers' errors about packets that are too big (RFC 792, 1191, 4443).

use std::net::IpAddr;

use etherparse::icmpv4::DestUnreachableHeader::FragmentationNeeded;
use etherparse::{
    IcmpEchoHeader, Icmpv4Header, Icmpv4Type, Icmpv6Header, Icmpv6Type, IpNumber, Ipv4Header,
    Ipv6Header,
};

use crate::ip;

/// Length of the header of an echo request.
pub const HEADER: usize = 8;

/// Builds an echo request. `length` does not count the IP header; anything below [`HEADER`] counts as [`HEADER`].
pub fn echo_request(v6: bool, id: u16, sequence: u16, length: usize) -> Vec<u8> {
    let pattern = b"pontoon?".iter().copied().cycle();
    let data = Vec::from_iter(pattern.take(length.saturating_sub(HEADER)));
    let echo = IcmpEchoHeader { id, seq: sequence };
    if v6 {
        message_v6(Icmpv6Type::EchoRequest(echo), &data)
    } else {
        message_v4(Icmpv4Type::EchoRequest(echo), &data)
    }
}

/// Builds the error that a router sends if our echo request to `to` is longer than the MTU of its next link.
pub(crate) fn too_big(own: IpAddr, to: IpAddr, id: u16, mtu: u32) -> Vec<u8> {
    let v6 = to.is_ipv6();
    let protocol = if v6 {
        IpNumber::IPV6_ICMP
    } else {
        IpNumber::ICMP
    };
    let short_mtu = u16::try_from(mtu).unwrap_or(u16::MAX);
    let length = short_mtu.saturating_sub(ip::header_len(v6) as u16) + 1;
    let mut sent = ip::header(own, to, protocol, length);
    sent.extend(echo_request(v6, id, 0, HEADER));
    if v6 {
        return message_v6(Icmpv6Type::PacketTooBig { mtu }, &sent);
    }
    let reason = FragmentationNeeded {
        next_hop_mtu: short_mtu,
    };
    message_v4(Icmpv4Type::DestinationUnreachable(reason), &sent)
}

fn message_v4(kind: Icmpv4Type, payload: &[u8]) -> Vec<u8> {
    let header = Icmpv4Header::with_checksum(kind, payload);
    [&header.to_bytes()[..], payload].concat()
}

/// Leaves the checksum to the kernel.
fn message_v6(kind: Icmpv6Type, payload: &[u8]) -> Vec<u8> {
    [&Icmpv6Header::new(kind).to_bytes()[..], payload].concat()
}

/// The answer to an echo request, with the request's identifier and sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    Reply {
        id: u16,
        sequence: u16,
    },
    /// A router could not forward the request to `to`: the next link's MTU is `mtu`.
    TooBig {
        to: IpAddr,
        id: u16,
        sequence: u16,
        mtu: u32,
    },
}

/// Parses a packet from a raw socket; `None` if it does not answer an echo request. Packets from IPv4 sockets start with the
/// IP header, those from IPv6 sockets with the ICMPv6 header.
pub fn parse_answer(v6: bool, packet: &[u8]) -> Option<Answer> {
    if v6 {
        parse_v6(packet)
    } else {
        parse_v4(packet)
    }
}

fn parse_v4(packet: &[u8]) -> Option<Answer> {
    let (_, message) = Ipv4Header::from_slice(packet).ok()?;
    let (header, sent) = Icmpv4Header::from_slice(message).ok()?;
    match header.icmp_type {
        Icmpv4Type::EchoReply(IcmpEchoHeader { id, seq: sequence }) => {
            Some(Answer::Reply { id, sequence })
        }
        Icmpv4Type::DestinationUnreachable(FragmentationNeeded { next_hop_mtu }) => {
            let (ip, request) = Ipv4Header::from_slice(sent).ok()?;
            let (request, _) = Icmpv4Header::from_slice(request).ok()?;
            let Icmpv4Type::EchoRequest(echo) = request.icmp_type else {
                return None;
            };
            Some(Answer::TooBig {
                to: ip.destination.into(),
                id: echo.id,
                sequence: echo.seq,
                mtu: next_hop_mtu.into(),
            })
        }
        _ => None,
    }
}

fn parse_v6(message: &[u8]) -> Option<Answer> {
    let (header, sent) = Icmpv6Header::from_slice(message).ok()?;
    match header.icmp_type {
        Icmpv6Type::EchoReply(IcmpEchoHeader { id, seq: sequence }) => {
            Some(Answer::Reply { id, sequence })
        }
        Icmpv6Type::PacketTooBig { mtu } => {
            let (ip, request) = Ipv6Header::from_slice(sent).ok()?;
            let (request, _) = Icmpv6Header::from_slice(request).ok()?;
            let Icmpv6Type::EchoRequest(echo) = request.icmp_type else {
                return None;
            };
            Some(Answer::TooBig {
                to: ip.destination.into(),
                id: echo.id,
                sequence: echo.seq,
                mtu,
            })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use etherparse::checksum::Sum16BitWords;

    use super::*;

    const ECHO_REPLY: u8 = 0;
    const ECHO_REPLY_V6: u8 = 129;

    fn checksum(bytes: &[u8]) -> u16 {
        Sum16BitWords::new().add_slice(bytes).ones_complement()
    }

    fn with_ipv4_header(to: [u8; 4], message: &[u8]) -> Vec<u8> {
        [&[0x45; 1][..], &[0; 15], &to, message].concat()
    }

    #[test]
    fn reply_has_the_id_and_sequence_of_its_request() {
        let mut message = echo_request(false, 7, 9, 1000);
        assert_eq!((message.len(), checksum(&message)), (1000, 0));
        let parse =
            |message: &[u8]| parse_answer(false, &with_ipv4_header([192, 0, 2, 1], message));
        assert_eq!(parse(&message), None, "the request itself");
        message[0] = ECHO_REPLY;
        let reply = Answer::Reply { id: 7, sequence: 9 };
        assert_eq!(parse(&message), Some(reply));
        assert_eq!(parse(&message[..7]), None);
        let mut message = echo_request(true, 7, 9, 8);
        message[0] = ECHO_REPLY_V6;
        assert_eq!(parse_answer(true, &message), Some(reply));
    }

    #[test]
    fn our_too_big_error_is_valid() {
        for (own, to) in [("192.0.2.9", "192.0.2.1"), ("2001:db8::9", "2001:db8::1")] {
            let (own, to): (IpAddr, IpAddr) = (own.parse().unwrap(), to.parse().unwrap());
            let message = too_big(own, to, 7, 1400);
            let packet = match own {
                IpAddr::V4(ip) => {
                    assert_eq!(checksum(&message), 0);
                    assert_eq!(checksum(&message[8..28]), 0);
                    with_ipv4_header(ip.octets(), &message)
                }
                IpAddr::V6(_) => message,
            };
            let error = Answer::TooBig {
                to,
                id: 7,
                sequence: 0,
                mtu: 1400,
            };
            assert_eq!(parse_answer(own.is_ipv6(), &packet), Some(error));
        }
    }

    #[test]
    fn routers_too_big_error_is_parsed() {
        let sent = with_ipv4_header([192, 0, 2, 1], &echo_request(false, 7, 9, 1480)[..8]);
        let message = [&[3, 4, 0, 0, 0, 0, 0x05, 0x78][..], &sent].concat();
        let error = Answer::TooBig {
            to: [192, 0, 2, 1].into(),
            id: 7,
            sequence: 9,
            mtu: 1400,
        };
        let packet = with_ipv4_header([198, 51, 100, 1], &message);
        assert_eq!(parse_answer(false, &packet), Some(error));
        for end in 0..packet.len() {
            assert_eq!(parse_answer(false, &packet[..end]), None);
        }
        let to: Ipv6Addr = "2001:db8::1".parse().unwrap();
        let sent = [&[0x60; 24][..], &to.octets(), &echo_request(true, 7, 9, 8)].concat();
        let message = [&[2, 0, 0, 0, 0, 0, 0x05, 0x78][..], &sent].concat();
        let Some(Answer::TooBig { to: node, mtu, .. }) = parse_answer(true, &message) else {
            panic!("{:?}", parse_answer(true, &message));
        };
        assert_eq!((node, mtu), (to.into(), 1400));
    }
}
