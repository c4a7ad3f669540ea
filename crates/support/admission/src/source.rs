//! Whom a connection is counted for.

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use tokio::net::UnixStream;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Source {
    Address(IpAddr),
    /// A local user, by uid.
    User(u32),
    /// A client that is known by more than its address, like a node with a certificate.
    Name(Arc<str>),
}

impl Source {
    /// Returns the sources' group, which shares a listener that is filling up with other groups.
    ///
    /// One host can use all addresses of an IPv6 /64, so these are one group. They are not one
    /// source, because a /64 may as well be a LAN with a thousand nodes.
    pub(crate) fn group(&self) -> Self {
        match self {
            Self::Address(IpAddr::V6(address)) => {
                let prefix = Ipv6Addr::from_bits(address.to_bits() >> 64 << 64);
                Self::Address(prefix.into())
            }
            other => other.clone(),
        }
    }
}

impl From<SocketAddr> for Source {
    fn from(address: SocketAddr) -> Self {
        // A socket for both families sees IPv4 clients as `::ffff:a.b.c.d`.
        Self::Address(address.ip().to_canonical())
    }
}

impl From<&UnixStream> for Source {
    fn from(stream: &UnixStream) -> Self {
        Self::User(stream.peer_cred().map_or(u32::MAX, |peer| peer.uid()))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::User(uid) => write!(f, "uid {uid}"),
            Self::Name(name) => name.fmt(f),
        }
    }
}

/// Open connections by source and by group. Has no entry for a source without connections.
#[derive(Default)]
pub(crate) struct Counts {
    sources: HashMap<Source, usize>,
    groups: HashMap<Source, usize>,
    pub total: usize,
}

impl Counts {
    pub fn of_source(&self, source: &Source) -> usize {
        self.sources.get(source).copied().unwrap_or(0)
    }

    pub fn of_group(&self, source: &Source) -> usize {
        self.groups.get(&source.group()).copied().unwrap_or(0)
    }

    pub fn add(&mut self, source: &Source) {
        *self.sources.entry(source.clone()).or_default() += 1;
        *self.groups.entry(source.group()).or_default() += 1;
        self.total += 1;
    }

    pub fn remove(&mut self, source: &Source) {
        let group = source.group();
        for (counts, key) in [(&mut self.sources, source), (&mut self.groups, &group)] {
            match counts.get_mut(key) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(counts.remove(key)),
            }
        }
        self.total -= 1;
    }
}

#[cfg(test)]
pub(crate) fn at(address: &str) -> Source {
    SocketAddr::new(address.parse().unwrap(), 1).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_prefix_is_one_group_and_mapped_ipv4_addresses_are_not() {
        let mut counts = Counts::default();
        let all = ["fd00::1", "fd00::2", "fd00:0:0:1::1", "::ffff:10.0.0.1"].map(at);
        all.iter().for_each(|source| counts.add(source));
        assert_eq!(counts.of_source(&at("fd00::1")), 1);
        assert_eq!(counts.of_group(&at("fd00::9")), 2);
        assert_eq!(counts.of_source(&at("10.0.0.1")), 1);
        assert_eq!(counts.of_group(&at("::ffff:10.0.0.2")), 0);
        all.iter().for_each(|source| counts.remove(source));
        assert!(counts.sources.is_empty() && counts.groups.is_empty() && counts.total == 0);
    }
}
