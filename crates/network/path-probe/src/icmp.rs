//! Echo requests (ping), their replies, and routers' errors about packets that are too big (RFC 792, 1191, 4443).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Length of the header of an echo request.
pub const HEADER: usize = 8;

const ECHO: u8 = 8;
const ECHO_REPLY: u8 = 0;
const UNREACHABLE: u8 = 3;
const FRAGMENTATION_NEEDED: u8 = 4;
const ECHO_V6: u8 = 128;
const ECHO_REPLY_V6: u8 = 129;
const TOO_BIG_V6: u8 = 2;
const IPV4_HEADER: usize = 20;
const IPV6_HEADER: usize = 40;
const ICMP: u8 = 1;
const ICMPV6: u8 = 58;

/// Builds an echo request. `length` does not count the IP header; anything below [`HEADER`] counts as [`HEADER`].
pub fn echo_request(v6: bool, id: u16, sequence: u16, length: usize) -> Vec<u8> {
    let data = b"pontoon?".iter().cycle();
    let data = data.take(length.saturating_sub(HEADER));
    let mut packet = vec![0; HEADER];
    packet[0] = if v6 { ECHO_V6 } else { ECHO };
    packet[4..6].copy_from_slice(&id.to_be_bytes());
    packet[6..8].copy_from_slice(&sequence.to_be_bytes());
    packet.extend(data);
    if !v6 {
        // For ICMPv6 the kernel computes the checksum.
        let sum = checksum(&packet);
        packet[2..4].copy_from_slice(&sum.to_be_bytes());
    }
    packet
}

/// Length of an IP header without options.
pub(crate) fn ip_header(v6: bool) -> usize {
    if v6 { IPV6_HEADER } else { IPV4_HEADER }
}

/// Builds the error that a router sends if our echo request to `to` is longer than the MTU of its next link.
pub(crate) fn too_big(own: IpAddr, to: IpAddr, id: u16, mtu: u32) -> Vec<u8> {
    let v6 = to.is_ipv6();
    let mut header = vec![0; ip_header(v6)];
    let length = u16::try_from(mtu.saturating_add(1)).unwrap_or(u16::MAX);
    let mut message = vec![0; HEADER];
    match (own, to) {
        (IpAddr::V4(own), IpAddr::V4(to)) => {
            header[0] = 0x45;
            header[2..4].copy_from_slice(&length.to_be_bytes());
            // The flag "don't fragment", the time to live and the protocol.
            (header[6], header[8], header[9]) = (0x40, 64, ICMP);
            header[12..16].copy_from_slice(&own.octets());
            header[16..20].copy_from_slice(&to.octets());
            let sum = checksum(&header);
            header[10..12].copy_from_slice(&sum.to_be_bytes());
            (message[0], message[1]) = (UNREACHABLE, FRAGMENTATION_NEEDED);
            let mtu = u16::try_from(mtu).unwrap_or(u16::MAX);
            message[6..8].copy_from_slice(&mtu.to_be_bytes());
        }
        (own, to) => {
            (header[0], header[6], header[7]) = (0x60, ICMPV6, 64);
            header[4..6].copy_from_slice(&length.to_be_bytes());
            header[8..24].copy_from_slice(&ipv6_octets(own));
            header[24..40].copy_from_slice(&ipv6_octets(to));
            message[0] = TOO_BIG_V6;
            message[4..8].copy_from_slice(&mtu.to_be_bytes());
        }
    }
    message.extend(header);
    message.extend(echo_request(v6, id, 0, HEADER));
    if !v6 {
        let sum = checksum(&message);
        message[2..4].copy_from_slice(&sum.to_be_bytes());
    }
    message
}

pub(crate) fn ipv6_octets(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

/// Computes the Internet checksum (RFC 1071).
pub(crate) fn checksum(packet: &[u8]) -> u16 {
    let words = packet
        .chunks(2)
        .map(|pair| u32::from(pair[0]) << 8 | u32::from(*pair.get(1).unwrap_or(&0)));
    let sum: u32 = words.sum();
    let folded = (sum & 0xffff) + (sum >> 16);
    !((folded & 0xffff) + (folded >> 16)) as u16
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
    let message = match v6 {
        true => packet,
        false => ipv4_payload(packet)?,
    };
    let [kind, code] = *message.first_chunk()?;
    match (v6, kind, code) {
        (false, ECHO_REPLY, _) | (true, ECHO_REPLY_V6, _) => {
            let (id, sequence) = id_and_sequence(message)?;
            Some(Answer::Reply { id, sequence })
        }
        (false, UNREACHABLE, FRAGMENTATION_NEEDED) => {
            let sent = message.get(HEADER..)?;
            let to = Ipv4Addr::from(*sent.get(16..)?.first_chunk::<4>()?);
            let request = ipv4_payload(sent).filter(|r| r.first() == Some(&ECHO))?;
            let (id, sequence) = id_and_sequence(request)?;
            let mtu = u16::from_be_bytes(*message.get(6..)?.first_chunk()?).into();
            let to = to.into();
            Some(Answer::TooBig {
                to,
                id,
                sequence,
                mtu,
            })
        }
        (true, TOO_BIG_V6, _) => {
            let sent = message.get(HEADER..)?;
            let to = Ipv6Addr::from(*sent.get(24..)?.first_chunk::<16>()?);
            let request = sent.get(IPV6_HEADER..)?;
            let (id, sequence) =
                id_and_sequence(request).filter(|_| request.first() == Some(&ECHO_V6))?;
            let mtu = u32::from_be_bytes(*message.get(4..)?.first_chunk()?);
            let to = to.into();
            Some(Answer::TooBig {
                to,
                id,
                sequence,
                mtu,
            })
        }
        _ => None,
    }
}

/// Returns what follows an IPv4 header.
pub(crate) fn ipv4_payload(packet: &[u8]) -> Option<&[u8]> {
    packet.get(usize::from(packet.first()? & 0x0f) * 4..)
}

fn id_and_sequence(message: &[u8]) -> Option<(u16, u16)> {
    let [a, b, c, d] = *message.get(4..)?.first_chunk()?;
    Some((u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d])))
}

#[cfg(test)]
mod tests {
    use super::*;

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
