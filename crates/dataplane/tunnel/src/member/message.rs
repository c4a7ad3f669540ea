//! Messages between the tunnels of a swarm. They are encrypted with the lasting key of two nodes.
//!
//! The first byte is the type. Numbers are big-endian, and an address is 16 bytes and a port.
//! Unknown types, unknown flags and bytes at the end are ignored, for later releases.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::noise::Handshake;
use super::punch::Addresses;

pub const ADDRESS_LEN: usize = 16 + 2;

const PING: u8 = 3;
const ANSWER: u8 = 4;
const OFFER: u8 = 5;
const PROBE: u8 = 6;
const PROBED: u8 = 7;

const HAS_HANDSHAKE: u8 = 1;
const OVER_TCP: u8 = 2;
const CONFIRMED: u8 = 4;
const CHOSEN: u8 = 8;

#[derive(Debug, PartialEq)]
pub enum Message {
    Ping(Ping),
    Answer(Answer),
    /// A step of hole punching, with the sender's addresses.
    Offer(u8, Addresses),
    Probe(Probe),
    /// The probe has arrived.
    Probed(Probe),
}

#[derive(Debug, PartialEq)]
pub struct Ping {
    pub relay: Option<Ipv4Addr>,
    /// The sender gets answers on this path.
    pub is_confirmed: bool,
    /// The sender uses this path.
    pub is_chosen: bool,
    /// The id of the session under which the sender encrypts, or zero.
    pub session: u32,
    pub initiation: Option<Handshake>,
}

#[derive(Debug, PartialEq)]
pub struct Answer {
    /// The packet number of the ping.
    pub ping: u64,
    /// The source of the ping.
    pub seen_at: SocketAddr,
    pub is_over_tcp: bool,
    /// The highest packet number that the sender has received.
    pub highest: u64,
    /// The ping's session if the sender does not have it, or zero.
    pub unknown_session: u32,
    pub response: Option<Handshake>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Probe {
    Size {
        epoch: u8,
        size: u16,
    },
    Ttl(u8),
    /// One of a burst on the path with this number, from 1 on.
    Train {
        trial: u8,
        path: u8,
    },
}

impl Message {
    pub fn encode(&self) -> Vec<u8> {
        let flag = |is_set: bool, bit: u8| u8::from(is_set) * bit;
        let mut bytes = Vec::new();
        match self {
            Self::Ping(ping) => {
                let flags = flag(ping.initiation.is_some(), HAS_HANDSHAKE)
                    | flag(ping.is_confirmed, CONFIRMED)
                    | flag(ping.is_chosen, CHOSEN);
                bytes.extend([PING, flags]);
                bytes.extend(ping.relay.unwrap_or(Ipv4Addr::UNSPECIFIED).octets());
                bytes.extend(ping.session.to_be_bytes());
                bytes.extend(ping.initiation.iter().flatten());
            }
            Self::Answer(answer) => {
                let flags = flag(answer.response.is_some(), HAS_HANDSHAKE)
                    | flag(answer.is_over_tcp, OVER_TCP);
                bytes.extend([ANSWER, flags]);
                bytes.extend(answer.ping.to_be_bytes());
                bytes.extend(write_address(answer.seen_at));
                bytes.extend(answer.highest.to_be_bytes());
                bytes.extend(answer.unknown_session.to_be_bytes());
                bytes.extend(answer.response.iter().flatten());
            }
            Self::Offer(step, addresses) => {
                bytes.extend([OFFER, *step]);
                for list in [&addresses.local, &addresses.reflexive] {
                    bytes.push(list.len() as u8);
                    bytes.extend(list.iter().copied().flat_map(write_address));
                }
            }
            Self::Probe(probe) => bytes.extend(probe.encode(PROBE)),
            Self::Probed(probe) => bytes.extend(probe.encode(PROBED)),
        }
        bytes
    }

    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        Some(match reader.take()? {
            [PING, flags] => Self::Ping(Ping {
                relay: Some(Ipv4Addr::from(reader.take::<4>()?))
                    .filter(|relay| !relay.is_unspecified()),
                is_confirmed: flags & CONFIRMED != 0,
                is_chosen: flags & CHOSEN != 0,
                session: u32::from_be_bytes(reader.take()?),
                initiation: reader.handshake(flags),
            }),
            [ANSWER, flags] => Self::Answer(Answer {
                ping: u64::from_be_bytes(reader.take()?),
                seen_at: read_address(reader.take()?),
                is_over_tcp: flags & OVER_TCP != 0,
                highest: u64::from_be_bytes(reader.take()?),
                unknown_session: u32::from_be_bytes(reader.take()?),
                response: reader.handshake(flags),
            }),
            [OFFER, step] => {
                let local = reader.addresses()?;
                let reflexive = reader.addresses()?;
                Self::Offer(step, Addresses { local, reflexive })
            }
            [PROBE, tag] => Self::Probe(reader.probe(tag)?),
            [PROBED, tag] => Self::Probed(reader.probe(tag)?),
            _ => return None,
        })
    }
}

impl Probe {
    fn encode(self, kind: u8) -> [u8; 4] {
        match self {
            Self::Size { epoch, size } => [kind, epoch, (size >> 8) as u8, size as u8],
            Self::Train { trial, path } => [kind, trial, 0, path],
            Self::Ttl(ttl) => [kind, ttl, 0, 0],
        }
    }
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*bytes)
    }

    fn handshake(&mut self, flags: u8) -> Option<Handshake> {
        if flags & HAS_HANDSHAKE == 0 {
            return None;
        }
        self.take()
    }

    fn addresses(&mut self) -> Option<Vec<SocketAddr>> {
        let [count] = self.take()?;
        if usize::from(count) > Addresses::MOST {
            return None;
        }
        (0..count).map(|_| self.take().map(read_address)).collect()
    }

    fn probe(&mut self, tag: u8) -> Option<Probe> {
        Some(match u16::from_be_bytes(self.take()?) {
            0 => Probe::Ttl(tag),
            path @ 1..256 => Probe::Train {
                trial: tag,
                path: path as u8,
            },
            size => Probe::Size { epoch: tag, size },
        })
    }
}

pub fn write_address(address: SocketAddr) -> impl Iterator<Item = u8> {
    let ip = match address.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    ip.octets().into_iter().chain(address.port().to_be_bytes())
}

pub fn read_address([ip @ .., high, low]: [u8; ADDRESS_LEN]) -> SocketAddr {
    SocketAddr::new(
        IpAddr::from(ip).to_canonical(),
        u16::from_be_bytes([high, low]),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wire_format_is_frozen() {
        let address = SocketAddr::from(([192, 0, 2, 1], 258));
        let written = [&[0; 10][..], &[255, 255, 192, 0, 2, 1, 1, 2]].concat();
        let check = |message: Message, parts: &[&[u8]]| {
            assert_eq!(message.encode(), parts.concat());
            assert_eq!(
                Message::parse(&[parts.concat(), vec![1; 60]].concat()),
                Some(message)
            );
        };
        let ping = Ping {
            relay: Some([240, 67, 0, 1].into()),
            is_confirmed: true,
            is_chosen: false,
            session: 9,
            initiation: Some([7; 49]),
        };
        check(
            Message::Ping(ping),
            &[&[3, 5, 240, 67, 0, 1, 0, 0, 0, 9], &[7; 49]],
        );
        let answer = Answer {
            ping: 1,
            seen_at: address,
            is_over_tcp: true,
            highest: 2,
            unknown_session: 9,
            response: None,
        };
        check(
            Message::Answer(answer),
            &[&[4, 2], &[0; 7], &[1], &written, &[0; 7], &[2, 0, 0, 0, 9]],
        );
        let addresses = Addresses {
            local: Vec::new(),
            reflexive: vec![address],
        };
        check(Message::Offer(3, addresses), &[&[5, 3, 0, 1], &written]);
        check(
            Message::Probe(Probe::Size {
                epoch: 9,
                size: 513,
            }),
            &[&[6, 9, 2, 1]],
        );
        check(Message::Probed(Probe::Ttl(3)), &[&[7, 3, 0, 0]]);
    }
}
