//! Remembers how each of Docker's nodes computes SPIs, and asks those that have not answered yet.
//!
//! A node is forgotten when its last container has left the encrypted networks, as happens when Docker is upgraded there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use cnm::EncryptedTunnel;
use tokio::time::Instant;
use tracing::debug;
use tunnel::{SpiHash, SwarmKey, probe_spi_hashes};

const SHORTEST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct SpiHashes(BTreeMap<Ipv4Addr, Node>);

enum Node {
    Answered(SpiHash),
    Silent { since: Instant, next_probe: Instant },
}

impl Node {
    fn next_probe(&self) -> Option<Instant> {
        match self {
            Self::Answered(_) => None,
            Self::Silent { next_probe, .. } => Some(*next_probe),
        }
    }
}

impl SpiHashes {
    /// Returns the hash of each node that uses Docker's format: that of Pontoon and most versions, unless it has answered otherwise.
    pub async fn find(
        &mut self,
        tunnel: Option<&EncryptedTunnel>,
        keys: &[SwarmKey],
    ) -> BTreeMap<Ipv4Addr, SpiHash> {
        let (Some(tunnel), Some(key)) = (tunnel, keys.first().cloned()) else {
            self.0.clear();
            return BTreeMap::new();
        };
        let due = self.take_due(&tunnel.docker_daemons, Instant::now());
        if !due.is_empty() {
            let own = tunnel.address;
            let probe = tokio::task::spawn_blocking(move || probe_spi_hashes(own, &key, &due));
            match probe.await.unwrap_or_else(|error| Err(error.into())) {
                Ok(answers) => {
                    for (host, hash) in answers {
                        debug!(%host, ?hash, "found out how a Docker node computes SPIs");
                        self.0.insert(host, Node::Answered(hash));
                    }
                }
                Err(error) => debug!(%error, "cannot ask Docker's nodes how they compute SPIs"),
            }
        }
        let hosts = tunnel.to_docker.hosts.iter();
        let hashes = hosts.map(|host| match self.0.get(host) {
            Some(Node::Answered(hash)) => (*host, *hash),
            _ => (*host, SpiHash::default()),
        });
        hashes.collect()
    }

    /// Returns when [`Self::find`] should be called again.
    pub async fn next_probe(&self) {
        match self.0.values().filter_map(Node::next_probe).min() {
            Some(at) => tokio::time::sleep_until(at).await,
            None => std::future::pending().await,
        }
    }

    /// Returns the hosts to ask now: all silent ones, if one of them is due. The longer a host is silent, the rarer that is.
    fn take_due(&mut self, hosts: &BTreeSet<Ipv4Addr>, now: Instant) -> BTreeSet<Ipv4Addr> {
        self.0.retain(|host, _| hosts.contains(host));
        for host in hosts {
            self.0.entry(*host).or_insert(Node::Silent {
                since: now,
                next_probe: now,
            });
        }
        let mut due = BTreeSet::new();
        if self
            .0
            .values()
            .filter_map(Node::next_probe)
            .any(|at| at <= now)
        {
            for (host, node) in &mut self.0 {
                if let Node::Silent { since, next_probe } = node {
                    *next_probe = now + (now - *since).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
                    due.insert(*host);
                }
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_asked_until_it_answers_and_again_after_it_was_away() {
        let (mut hashes, start) = (SpiHashes::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        let host = Ipv4Addr::new(192, 0, 2, 1);
        let (hosts, none) = (BTreeSet::from([host]), BTreeSet::new());
        let asked = (0..200).filter(|second| hashes.take_due(&hosts, at(*second)) == hosts);
        assert_eq!(Vec::from_iter(asked), [0, 1, 2, 4, 8, 16, 32, 64, 124, 184]);

        hashes.0.insert(host, Node::Answered(SpiHash::FourBytes));
        assert_eq!(hashes.take_due(&hosts, at(300)), none);
        assert_eq!(hashes.take_due(&none, at(301)), none);
        assert_eq!(hashes.take_due(&hosts, at(302)), hosts);
    }
}
