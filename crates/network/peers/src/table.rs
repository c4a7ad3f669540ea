//! The peers of one network, found by destination.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;

use crate::{RemoteEndpoint, RemoteHost};

/// The peers of one network. Two may claim the same destination for a moment, when an address moves between hosts: the one
/// that was announced last wins, and of two with the same logical time the one that came last.
#[derive(Debug, Default)]
pub struct PeerTable {
    by_endpoint: BTreeMap<Arc<str>, RemoteEndpoint>,
    /// Endpoints that claim a destination, in the order of their announcements.
    claims: BTreeMap<IpNet, Vec<Arc<str>>>,
    /// The number of endpoints of each host.
    hosts: BTreeMap<RemoteHost, usize>,
}

impl PeerTable {
    /// Sets or (`None`) removes the peer of an endpoint. Returns the destinations that may lead elsewhere now.
    pub fn set(
        &mut self,
        endpoint: impl Into<Arc<str>>,
        peer: Option<RemoteEndpoint>,
    ) -> BTreeSet<IpNet> {
        let endpoint = endpoint.into();
        let mut changed = BTreeSet::new();
        let former = self.by_endpoint.remove(&endpoint);
        if let Some(host) = former.as_ref().map(RemoteEndpoint::host)
            && let Some(count) = self.hosts.remove(&host).filter(|count| *count > 1)
        {
            self.hosts.insert(host, count - 1);
        }
        for destination in former.into_iter().flat_map(|p| p.destinations) {
            if let Some(claims) = self.claims.get_mut(&destination) {
                claims.retain(|claim| *claim != endpoint);
                if claims.is_empty() {
                    self.claims.remove(&destination);
                }
            }
            changed.insert(destination);
        }
        if let Some(peer) = peer {
            *self.hosts.entry(peer.host()).or_default() += 1;
            for destination in &peer.destinations {
                let claims = self
                    .claims
                    .entry(*destination)
                    .or_insert_with(|| Vec::with_capacity(1));
                let is_earlier = |other: &Arc<str>| {
                    let other = self.by_endpoint.get(other);
                    other.is_some_and(|other| other.announced <= peer.announced)
                };
                let place = claims
                    .iter()
                    .rposition(is_earlier)
                    .map_or(0, |last| last + 1);
                claims.insert(place, endpoint.clone());
                changed.insert(*destination);
            }
            self.by_endpoint.insert(endpoint, peer);
        }
        changed
    }

    pub fn get(&self, endpoint: &str) -> Option<&RemoteEndpoint> {
        self.by_endpoint.get(endpoint)
    }

    /// Returns this table's copy of an endpoint's id.
    pub fn id(&self, endpoint: &str) -> Option<&Arc<str>> {
        self.by_endpoint.get_key_value(endpoint).map(|(id, _)| id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &RemoteEndpoint)> {
        self.by_endpoint.iter()
    }

    pub fn hosts(&self) -> impl Iterator<Item = &RemoteHost> {
        self.hosts.keys()
    }

    /// All destinations that somebody claims.
    pub fn destinations(&self) -> impl Iterator<Item = &IpNet> {
        self.claims.keys()
    }

    /// The endpoint that was the last to claim exactly this destination.
    pub fn owner(&self, destination: IpNet) -> Option<&Arc<str>> {
        self.claims.get(&destination)?.last()
    }

    /// Peers that claim exactly this destination, the latest first.
    pub fn claims(&self, destination: IpNet) -> impl Iterator<Item = &RemoteEndpoint> {
        let endpoints = self.claims.get(&destination).into_iter().flatten().rev();
        endpoints.filter_map(|endpoint| self.by_endpoint.get(endpoint))
    }

    /// Peers behind which an address is: those of the longest prefix first, and of each prefix the latest first.
    pub fn find(&self, address: IpAddr) -> impl Iterator<Item = &RemoteEndpoint> {
        let lengths = (0..=IpNet::from(address).max_prefix_len()).rev();
        let prefixes = lengths.filter_map(move |length| IpNet::new(address, length).ok());
        prefixes.flat_map(|prefix| self.claims(prefix.trunc()))
    }
}

#[cfg(test)]
mod tests {
    use packet_types::Mac;

    use super::*;

    fn peer(destinations: &[&str], vtep: u8) -> Option<RemoteEndpoint> {
        Some(RemoteEndpoint {
            destinations: destinations.iter().map(|d| d.parse().unwrap()).collect(),
            mac: Mac([2, 0, 0, 0, 0, vtep]),
            vtep: [192, 0, 2, vtep].into(),
            announced: 0,
            runs_docker: false,
            docker_esp: false,
        })
    }

    fn vteps(table: &PeerTable, address: &str) -> Vec<u8> {
        let found = table.find(address.parse().unwrap());
        found.map(|peer| peer.mac.0[5]).collect()
    }

    #[test]
    fn the_longest_prefix_comes_first() {
        let mut table = PeerTable::default();
        table.set("host-1", peer(&["10.1.1.0/24"], 1));
        table.set("all", peer(&["10.1.0.0/16", "fd00::/64"], 2));
        table.set("container", peer(&["10.1.1.7/32"], 3));
        assert_eq!(vteps(&table, "10.1.1.7"), [3, 1, 2]);
        assert_eq!(vteps(&table, "10.1.1.8"), [1, 2]);
        assert_eq!(vteps(&table, "10.1.2.1"), [2]);
        assert_eq!(vteps(&table, "fd00::9"), [2]);
        assert_eq!(vteps(&table, "10.2.0.1"), []);
    }

    #[test]
    fn the_latest_claim_is_believed_until_it_goes() {
        let mut table = PeerTable::default();
        let address = "10.0.0.3/32".parse().unwrap();
        assert_eq!(table.set("a", peer(&["10.0.0.3/32"], 1)), [address].into());
        table.set("b", peer(&["10.0.0.3/32"], 2));
        assert_eq!(vteps(&table, "10.0.0.3"), [2, 1]);
        assert_eq!(table.set("b", None), [address].into());
        assert_eq!(vteps(&table, "10.0.0.3"), [1]);
        // This one was announced before: its host was cut off for a while.
        let later = |vtep, announced| {
            let peer = peer(&["10.0.0.3/32"], vtep)?;
            Some(RemoteEndpoint { announced, ..peer })
        };
        table.set("a", later(1, 8));
        table.set("old", later(3, 7));
        assert_eq!(vteps(&table, "10.0.0.3"), [1, 3]);
        table.set("old", None);
        table.set("a", peer(&["10.0.0.4/32"], 1));
        assert_eq!(vteps(&table, "10.0.0.3"), []);
        assert_eq!(table.destinations().count(), 1);
        assert_eq!(table.hosts().count(), 1);
    }
}
