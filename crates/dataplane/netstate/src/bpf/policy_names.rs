//! The policy filter's map of addresses that containers have looked up (`bpf/policy_names.h`).
//!
//! Its entries are no rows: the resolvers' process writes them, also while the daemon is stopped.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use super::object::kernel_name;
use super::service_maps::{parse_address, sixteen_bytes};
use super::sys::{self, Map};

/// Lets an endpoint connect to an address on the ports that its rules give to a pattern of names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NameGrant {
    /// The pattern's id among the groups of the endpoint's outgoing rules.
    pub pattern: u64,
    /// The end of new connections, by the clock of [`ResolvedAddresses::now`].
    pub expires: Duration,
}

/// The grants of this host, by endpoint and address.
pub struct ResolvedAddresses(Map);

impl ResolvedAddresses {
    /// The most pairs of an endpoint and an address.
    pub const CAPACITY: usize = 1 << 18;
    /// The most grants of one pair.
    pub const MAX_GRANTS: usize = 8;

    /// Opens the map with the id from [`NetState::resolved_map`](crate::NetState::resolved_map).
    pub fn open(id: u32) -> io::Result<Self> {
        let (name, (_, map)) = sys::map(id)?;
        if name != kernel_name("resolved") {
            return Err(io::Error::other(format!("eBPF map {id} is {name}")));
        }
        Ok(Self(map))
    }

    /// Reads the clock of the policy filter.
    pub fn now() -> Duration {
        sys::now()
    }

    pub fn set(&self, endpoint: u64, address: IpAddr, grants: &[NameGrant]) -> io::Result<()> {
        self.0.set(&key(endpoint, address), &value(grants))
    }

    pub fn remove(&self, endpoint: u64, address: IpAddr) -> io::Result<()> {
        self.0.remove(&key(endpoint, address))
    }

    /// Reads all entries.
    pub fn list(&self) -> io::Result<Vec<(u64, IpAddr, Vec<NameGrant>)>> {
        let mut entries = Vec::new();
        for key in self.0.keys()? {
            entries.extend(self.0.get(&key)?.and_then(|value| parse(&key, &value)));
        }
        Ok(entries)
    }
}

/// Packs `struct resolved_key`.
pub(super) fn key(endpoint: u64, address: IpAddr) -> Vec<u8> {
    [&endpoint.to_ne_bytes()[..], &sixteen_bytes(address)].concat()
}

/// Packs `struct resolved_patterns`.
pub(super) fn value(grants: &[NameGrant]) -> Vec<u8> {
    let mut words = [[0u64; ResolvedAddresses::MAX_GRANTS]; 2];
    for (index, grant) in grants
        .iter()
        .take(ResolvedAddresses::MAX_GRANTS)
        .enumerate()
    {
        words[0][index] = grant.pattern;
        words[1][index] = grant.expires.as_nanos() as u64;
    }
    words
        .into_iter()
        .flatten()
        .flat_map(u64::to_ne_bytes)
        .collect()
}

pub(super) fn parse(key: &[u8], value: &[u8]) -> Option<(u64, IpAddr, Vec<NameGrant>)> {
    let (endpoint, address) = key.split_first_chunk::<8>()?;
    let (words, _) = value.as_chunks::<8>();
    let (patterns, times) = words.split_at_checked(ResolvedAddresses::MAX_GRANTS)?;
    let grants = patterns.iter().zip(times).map(|(pattern, time)| NameGrant {
        pattern: u64::from_ne_bytes(*pattern),
        expires: Duration::from_nanos(u64::from_ne_bytes(*time)),
    });
    let grants = grants
        .take_while(|grant| !grant.expires.is_zero())
        .collect();
    Some((
        u64::from_ne_bytes(*endpoint),
        parse_address(address)?,
        grants,
    ))
}
