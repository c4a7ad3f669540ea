//! Messages about ESP keys and policies (`linux/xfrm.h`). All of ours belong to one link of kind `Xfrm`, whose number they have.
//!
//! The mode is BEET. Its packets are those of transport mode, but the kernel also routes them anew. In transport mode, they would go
//! back to the link that they come from.

use std::net::Ipv4Addr;

use crate::netlink::wire::{self, Msg, attr};
use crate::netlink::{Nack, Protocol, Socket};
use crate::netns;
use crate::row::{EspKey, EspPolicy, Link, LinkKind, Ns, Row, SecretKey};
use crate::rtnetlink::link;

const NEW_KEY: u16 = 0x10;
const DELETE_KEY: u16 = 0x11;
const GET_KEY: u16 = 0x12;
const DELETE_POLICY: u16 = 0x14;
const GET_POLICY: u16 = 0x15;
/// Also creates it.
const UPDATE_POLICY: u16 = 0x19;

const TEMPLATE: u16 = 5;
const AEAD: u16 = 18;
const IF_ID: u16 = 31;

const AF_INET: u8 = 2;
const ESP: u8 = 50;
const BEET: u8 = 4;
const IN: u8 = 0;
const OUT: u8 = 1;

const CIPHER: &[u8] = b"rfc4106(gcm(aes))";
const CHECK_VALUE_BITS: u32 = 64;

/// Sizes of `struct xfrm_usersa_info`, `xfrm_usersa_id`, `xfrm_userpolicy_info`, `xfrm_userpolicy_id` and `xfrm_user_tmpl`.
const KEY: usize = 224;
const KEY_ID: usize = 24;
const POLICY: usize = 168;
const POLICY_ID: usize = 64;
const TEMPLATE_SIZE: usize = 64;

/// Writes parts of a struct that is zero otherwise.
fn fill<const N: usize>(parts: &[(usize, &[u8])]) -> [u8; N] {
    let mut bytes = [0; N];
    for (at, part) in parts {
        bytes[*at..at + part.len()].copy_from_slice(part);
    }
    bytes
}

/// Builds `struct xfrm_selector`.
fn selector(from: Ipv4Addr, to: Ipv4Addr) -> [u8; 56] {
    fill(&[
        (0, &to.octets()),
        (16, &from.octets()),
        (40, &[AF_INET, 0, 32, 32]),
    ])
}

pub fn add_key(key: &EspKey, interface: u32) -> Msg {
    let (from, to) = (key.from.octets(), key.to.octets());
    let spi = key.spi.to_be_bytes();
    let fixed: [u8; KEY] = fill(&[
        (0, &selector(key.from, key.to)),
        (56, &to),
        (72, &spi),
        (76, &[ESP]),
        (80, &from),
        // No limits.
        (96, &[0xff; 32]),
        (212, &[AF_INET, 0, BEET]),
    ]);
    let aead: [u8; 72 + 20] = fill(&[
        (0, CIPHER),
        (64, &160u32.to_ne_bytes()),
        (68, &CHECK_VALUE_BITS.to_ne_bytes()),
        (72, &key.key.0),
        (88, &spi),
    ]);
    let mut msg = Msg::new(NEW_KEY, wire::CREATE | wire::EXCL, &fixed);
    msg.put(AEAD, &aead).u32(IF_ID, interface);
    msg
}

pub fn remove_key(key: &EspKey) -> Msg {
    let fixed: [u8; KEY_ID] = fill(&[
        (0, &key.to.octets()),
        (16, &key.spi.to_be_bytes()),
        (20, &[AF_INET, 0, ESP]),
    ]);
    Msg::new(DELETE_KEY, 0, &fixed)
}

fn direction(policy: &EspPolicy) -> u8 {
    match policy.spi {
        Some(_) => OUT,
        None => IN,
    }
}

/// Creates or changes a policy.
pub fn set_policy(policy: &EspPolicy, interface: u32) -> Msg {
    let fixed: [u8; POLICY] = fill(&[
        (0, &selector(policy.from, policy.to)),
        (56, &[0xff; 32]),
        (160, &[direction(policy)]),
    ]);
    let template: [u8; TEMPLATE_SIZE] = fill(&[
        (0, &policy.to.octets()),
        (16, &policy.spi.unwrap_or(0).to_be_bytes()),
        (20, &[ESP]),
        (24, &[AF_INET]),
        (28, &policy.from.octets()),
        (48, &[BEET]),
        // Any algorithm.
        (52, &[0xff; 12]),
    ]);
    let mut msg = Msg::new(UPDATE_POLICY, 0, &fixed);
    msg.put(TEMPLATE, &template).u32(IF_ID, interface);
    msg
}

pub fn remove_policy(policy: &EspPolicy, interface: u32) -> Msg {
    let fixed: [u8; POLICY_ID] = fill(&[
        (0, &selector(policy.from, policy.to)),
        (60, &[direction(policy)]),
    ]);
    let mut msg = Msg::new(DELETE_POLICY, 0, &fixed);
    msg.u32(IF_ID, interface);
    msg
}

/// Reads the keys and policies of the link with this number.
pub fn read(socket: &mut Socket, ns: &Ns, interface: u32) -> Result<Vec<Row>, Nack> {
    let mut rows = Vec::new();
    for (_, body) in socket.dump(Msg::new(GET_KEY, 0, &[]))? {
        rows.extend(parse_key(&body, ns, interface).map(Row::EspKey));
    }
    for (_, body) in socket.dump(Msg::new(GET_POLICY, 0, &[]))? {
        rows.extend(parse_policy(&body, ns, interface).map(Row::EspPolicy));
    }
    Ok(rows)
}

fn address(body: &[u8], at: usize) -> Option<Ipv4Addr> {
    let octets: &[u8; 4] = body.get(at..)?.first_chunk()?;
    Some((*octets).into())
}

/// The attributes after a struct of this size, if they belong to the link with this number.
fn attributes(body: &[u8], size: usize, interface: u32) -> Option<&[u8]> {
    let attributes = body.get(size..)?;
    let number = wire::u32_at(attr(attributes, IF_ID)?, 0)?;
    (number == interface).then_some(attributes)
}

fn parse_key(body: &[u8], ns: &Ns, interface: u32) -> Option<EspKey> {
    let aead = attr(attributes(body, KEY, interface)?, AEAD)?;
    Some(EspKey {
        ns: ns.clone(),
        from: address(body, 80)?,
        to: address(body, 56)?,
        spi: wire::be32(body.get(72..76)?)?,
        key: SecretKey(*aead.get(72..)?.first_chunk()?),
    })
}

fn parse_policy(body: &[u8], ns: &Ns, interface: u32) -> Option<EspPolicy> {
    let template = attr(attributes(body, POLICY, interface)?, TEMPLATE)?;
    let spi = wire::be32(template.get(16..20)?)?;
    Some(EspPolicy {
        ns: ns.clone(),
        from: address(body, 16)?,
        to: address(body, 0)?,
        spi: (*body.get(160)? == OUT).then_some(spi),
    })
}

/// Packets that the kernel has encrypted or decrypted with one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EspCounters {
    pub from: Ipv4Addr,
    pub to: Ipv4Addr,
    pub packets: u64,
    pub bytes: u64,
    /// Packets with a wrong check value.
    pub forged: u32,
}

/// Reads the counters of the keys for links of kind `Xfrm`, in the calling thread's network namespace.
pub fn esp_counters() -> std::io::Result<Vec<EspCounters>> {
    let keys = Socket::open(Protocol::Xfrm)?.dump(Msg::new(GET_KEY, 0, &[]));
    let keys = keys.map_err(|nack| nack.errno)?;
    let counters = keys.iter().filter_map(|(_, body)| {
        let number = |at: usize| Some(u64::from_ne_bytes(*body.get(at..)?.first_chunk()?));
        attr(body.get(KEY..)?, IF_ID)?;
        Some(EspCounters {
            from: address(body, 80)?,
            to: address(body, 56)?,
            bytes: number(160)?,
            packets: number(168)?,
            forged: wire::u32_at(body, 200)?,
        })
    });
    Ok(counters.collect())
}

/// Whether the kernel has ESP and links of kind `Xfrm`. It is tried out in a network namespace that is gone afterwards.
pub fn has_esp() -> bool {
    let number = 1;
    let host = Ipv4Addr::LOCALHOST;
    let key = EspKey {
        ns: Ns::Host,
        from: host,
        to: host,
        spi: 256,
        key: SecretKey([1; 16]),
    };
    let device = Link {
        ns: Ns::Host,
        name: "esp".into(),
        kind: LinkKind::Xfrm { outside: Ns::Host },
        mac: None,
        mtu: None,
        master: None,
        port: Default::default(),
    };
    let tried = netns::within_new(|| {
        let requests = [
            (
                Protocol::Route,
                link::create(&device, link::Refs::default(), "esp"),
            ),
            (Protocol::Xfrm, add_key(&key, number)),
        ];
        for (protocol, request) in requests {
            let answer = Socket::open(protocol)?.request(request);
            answer.map_err(|nack| nack.errno)?;
        }
        Ok(())
    });
    if let Err(error) = &tried {
        tracing::debug!(%error, "the kernel does not encrypt packets to Docker's nodes: a process will");
    }
    tried.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(msg: &Msg) -> Vec<u8> {
        let mut bytes = Vec::new();
        msg.write(1, &mut bytes);
        bytes.split_off(16)
    }

    #[test]
    fn written_keys_and_policies_can_be_read() {
        let (ns, from, to) = (Ns::Host, [192, 0, 2, 1].into(), [192, 0, 2, 2].into());
        let key = EspKey {
            ns: ns.clone(),
            from,
            to,
            spi: 0x1234_5678,
            key: SecretKey([7; 16]),
        };
        let written = body(&add_key(&key, 5));
        assert_eq!(parse_key(&written, &ns, 5), Some(key));
        assert_eq!(parse_key(&written, &ns, 6), None);
        for spi in [None, Some(300)] {
            let ns = ns.clone();
            let policy = EspPolicy { ns, from, to, spi };
            let written = body(&set_policy(&policy, 5));
            assert_eq!(parse_policy(&written, &Ns::Host, 5), Some(policy));
        }
    }
}
