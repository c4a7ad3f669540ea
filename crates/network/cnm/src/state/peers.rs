//! Endpoints and nodes on other hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use peers::{RemoteEndpoint, RemoteHost};

use super::State;
use crate::model::Network;
use crate::plugin_interface::Node;

impl State {
    /// The peer on another host behind which an address is.
    pub fn peer_at(&self, network: &str, address: IpAddr) -> Option<&RemoteEndpoint> {
        let mut peers = self.remote.get(network)?.peers.find(address);
        peers.find(|peer| self.is_elsewhere(peer))
    }

    /// The peer on another host that claims exactly this destination.
    pub fn peer_for(&self, network: &str, destination: IpNet) -> Option<&RemoteEndpoint> {
        let mut peers = self.remote.get(network)?.peers.claims(destination);
        peers.find(|peer| self.is_elsewhere(peer))
    }

    /// All destinations that peers on a network claim.
    pub fn destinations(&self, network: &str) -> Vec<IpNet> {
        let remote = self.remote.get(network).into_iter();
        let destinations = remote.flat_map(|remote| remote.peers.destinations());
        destinations.copied().collect()
    }

    /// Networks that reach a node by tunnels.
    pub fn networks_to(&self, node: IpAddr) -> impl Iterator<Item = &Network> {
        let has_node = move |n: &&Network| self.nodes_on(&n.id).any(|on| on == node);
        self.all_networks().filter(has_node)
    }

    /// Other nodes that have endpoints on a network.
    pub fn nodes_on(&self, network: &str) -> impl Iterator<Item = IpAddr> {
        self.hosts_on(network).map(|host| host.vtep)
    }

    /// Other hosts that have endpoints on a network.
    pub fn hosts_on(&self, network: &str) -> impl Iterator<Item = &RemoteHost> {
        let hosts = self
            .remote
            .get(network)
            .into_iter()
            .flat_map(|remote| remote.peers.hosts());
        hosts.filter(|host| Some(host.vtep) != self.host.vtep)
    }

    /// A destination behind each of those hosts.
    pub fn one_destination_per_host(&self, network: &str) -> Vec<IpNet> {
        let peers = self
            .remote
            .get(network)
            .into_iter()
            .flat_map(|remote| remote.peers.iter());
        let peers = peers.filter_map(|(_, peer)| Some((peer.host(), *peer.destinations.first()?)));
        let mut by_host = BTreeMap::new();
        by_host.extend(peers);
        by_host.into_values().collect()
    }

    /// The swarm's nodes; empty while this node is not in a swarm.
    pub fn swarm_nodes(&self) -> BTreeSet<Node> {
        let Some(own) = self.host.vtep else {
            return BTreeSet::new();
        };
        let others = self.nodes.iter().filter(|address| **address != own);
        let node = |address: &IpAddr| Node {
            address: *address,
            own: *address == own,
        };
        others.chain([&own]).map(node).collect()
    }

    /// Whether the peer is on another host. A record with this host's own tunnel address is out of date.
    fn is_elsewhere(&self, peer: &RemoteEndpoint) -> bool {
        Some(peer.vtep) != self.host.vtep
    }
}
