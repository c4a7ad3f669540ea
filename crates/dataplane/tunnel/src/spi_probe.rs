//! Finds out how hosts with Docker's daemon compute SPIs. Versions differ in that, and nodes do not tell each other theirs.
//!
//! Each host gets an encrypted ping for each [`SpiHash`]. Its kernel can decrypt one of them, and answers that one in the clear.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::Read as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use aws_lc_rs::hmac;
use socket2::{Domain, Protocol, Socket, Type};

use crate::checksum::Sum;
use crate::config::{SpiHash, SwarmKey};
use crate::esp::ShortEsp;
use crate::esp_udp::IP_HEADER;
use crate::udp::Udp;

const ICMP: u8 = 1;
/// Type, code, checksum, identifier and sequence number (RFC 792).
const ECHO_REQUEST: [u8; 8] = [8, 0, 0, 0, b'p', b'o', 0, 1];
const TIMEOUT: Duration = Duration::from_millis(300);
/// No other packet has this number (see `counter`). A ping that is sent again is the same byte for byte, so it reveals nothing.
const NUMBER: u64 = 1;

/// Returns the hosts that have answered. Blocks for up to 300 ms.
///
/// A host does not answer before it has set up keys for this one, nor if a firewall drops pings.
pub fn probe_spi_hashes(
    own: Ipv4Addr,
    key: &SwarmKey,
    hosts: &BTreeSet<Ipv4Addr>,
) -> Result<BTreeMap<Ipv4Addr, SpiHash>> {
    let local = SocketAddr::from((own, 0));
    let esp = Udp::bind_esp(local)?;
    let mut icmp = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4))?;
    icmp.bind(&local.into())?;
    let mut asked = HashMap::new();
    for host in hosts {
        let to = SocketAddr::from((*host, 0));
        // A stateful firewall only lets answers in if it has seen a request. Errors are like lost packets.
        let _ = icmp.send_to(&ping(&[]), &to.into());
        for hash in [SpiHash::SixteenBytes, SpiHash::FourBytes] {
            let (data, packet) = encrypted_ping(key, own, *host, hash)?;
            let _ = esp.send(to, &packet, packet.len());
            asked.insert(data, (*host, hash));
        }
    }

    icmp.set_read_timeout(Some(TIMEOUT / 10))?;
    let (mut found, sent) = (BTreeMap::new(), Instant::now());
    let mut answer = [0; 128];
    while found.len() < hosts.len() && sent.elapsed() < TIMEOUT {
        let len = icmp.read(&mut answer).unwrap_or(0);
        let data = answer.get(IP_HEADER + ECHO_REQUEST.len()..len);
        found.extend(data.and_then(|data| asked.remove(data)));
    }
    Ok(found)
}

/// Returns the ping's data, which nobody can guess without the key, and the ESP packet.
fn encrypted_ping(
    key: &SwarmKey,
    from: Ipv4Addr,
    to: Ipv4Addr,
    hash: SpiHash,
) -> Result<(Vec<u8>, Vec<u8>)> {
    let association = key.docker_association(from, to, hash);
    let text = format!("pontoon spi probe {from} {to} {}", association.spi);
    let secret = hmac::Key::new(hmac::HMAC_SHA256, &key.secret);
    let data = hmac::sign(&secret, text.as_bytes()).as_ref().to_vec();
    let (ping, number) = (ping(&data), NUMBER ^ key.docker_mask(from, to));
    let mut packet = vec![0; ShortEsp::sealed_len(ping.len())];
    let sealed = ShortEsp::new(&association)?.seal(number, &ping, ICMP, &mut packet);
    sealed.context("cannot encrypt a ping")?;
    Ok((data, packet))
}

fn ping(data: &[u8]) -> Vec<u8> {
    let mut ping = [&ECHO_REQUEST, data].concat();
    let checksum = Sum::default().bytes(&ping).complement();
    ping[2..4].copy_from_slice(&checksum);
    ping
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All pings under a key have the same nonce, so a later version must not send anything else with it.
    #[test]
    fn pings_never_change() {
        let key = SwarmKey {
            tag: 5,
            secret: (0..16).collect(),
        };
        let (from, to) = ([192, 168, 1, 10].into(), [192, 168, 1, 11].into());
        for (hash, expected) in [
            (SpiHash::SixteenBytes, (0x7c6d_d2c9, 0x1adb_fab5_08fe_5e3c)),
            (SpiHash::FourBytes, (0xc5db_ab79, 0xcb45_6e25_4ae8_de64)),
        ] {
            let (_, packet) = encrypted_ping(&key, from, to, hash).unwrap();
            let spi = u32::from_be_bytes(*packet.first_chunk().unwrap());
            let check_value = u64::from_be_bytes(*packet.last_chunk().unwrap());
            assert_eq!((spi, check_value), expected);
        }
    }
}
