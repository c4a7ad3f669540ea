//! The maps `services` and `backends` of `bpf/balance.bpf.c`, and their keys.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr};

use super::sys::Map;

// Flags in the map of services, beside the number of backends. The programs have the same.
pub const STICKY: u32 = 1 << 31;
pub const LEAST_CONNECTIONS: u32 = 1 << 30;
pub const FLAGS: u32 = STICKY | LEAST_CONNECTIONS;

/// The maps with the services and their backends.
pub struct Services {
    pub counts: Map,
    pub backends: Map,
}

impl Services {
    /// The number of a service's slots and its flags; 0 if there is no such service.
    pub fn value(&self, network: u32, address: IpAddr) -> io::Result<u32> {
        let value = self.counts.get(&service_key(network, address, 0))?;
        let value = value.and_then(|value| value.try_into().ok());
        Ok(value.map_or(0, u32::from_ne_bytes))
    }

    pub fn backends(&self, network: u32, address: IpAddr) -> io::Result<BTreeSet<IpAddr>> {
        let mut found = BTreeSet::new();
        for i in 0..self.value(network, address)? & !FLAGS {
            let backend = self.backends.get(&service_key(network, address, i))?;
            found.extend(backend.and_then(|bytes| parse_address(&bytes)));
        }
        Ok(found)
    }
}

pub fn sixteen_bytes(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

/// Network, service address, index of the backend (0 in the map of services).
pub fn service_key(network: u32, address: IpAddr, index: u32) -> [u8; 24] {
    let mut key = [0; 24];
    key[..4].copy_from_slice(&network.to_ne_bytes());
    key[4..20].copy_from_slice(&sixteen_bytes(address));
    key[20..].copy_from_slice(&index.to_ne_bytes());
    key
}

pub fn parse_service_key(key: &[u8]) -> Option<(u32, IpAddr)> {
    let network = key.get(..4)?.try_into().ok()?;
    Some((u32::from_ne_bytes(network), parse_address(key.get(4..20)?)?))
}

pub fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    let octets: [u8; 16] = bytes.try_into().ok()?;
    Some(Ipv6Addr::from(octets).to_canonical())
}

pub fn word(bytes: &[u8], index: usize) -> Option<u64> {
    Some(u64::from_ne_bytes(*bytes.as_chunks().0.get(index)?))
}

pub fn words<const N: usize>(words: [u64; N]) -> Vec<u8> {
    words.into_iter().flat_map(u64::to_ne_bytes).collect()
}
