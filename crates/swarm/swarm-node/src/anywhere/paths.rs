//! Describes the tunnel of this node, and its path to each other node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};
use swarm::anywhere::{Directory, Member, Switch};
use tunnel::PeerStatus;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Paths {
    /// The phase and the ports that this node has applied.
    pub switch: Switch,
    /// This node's address in the tunnel.
    pub address: Option<Ipv4Addr>,
    /// Why the tunnel does not work, such as a port that is in use.
    pub error: Option<String>,
    /// Why its TCP port is closed, which leaves the rest working.
    pub tcp_error: Option<String>,
    /// The ids of the nodes that are probed for the switch and do not answer.
    pub unreached: Vec<String>,
    pub peers: Vec<NodePath>,
}

/// The path to another node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodePath {
    pub id: String,
    pub name: String,
    /// The name of the node that relays.
    pub relay: Option<String>,
    /// Whether any third node is allowed to relay.
    pub can_be_relayed: bool,
    pub status: PeerStatus,
}

impl Paths {
    /// Lists the hosts' addresses at which managers answer without a relay.
    pub(crate) fn hosts_of_managers(&self, directory: &Directory) -> Vec<IpAddr> {
        let is_manager = |id| {
            directory
                .members
                .get(id)
                .is_some_and(|member| member.manager)
        };
        let direct = self
            .peers
            .iter()
            .filter(|peer| !peer.status.relayed && is_manager(&peer.id));
        direct
            .filter_map(|peer| Some(peer.status.endpoint?.ip().to_canonical()))
            .collect()
    }

    /// Adds the tunnel's peers under the names that they have in the directory.
    pub(super) fn add_peers(
        &mut self,
        peers: Vec<PeerStatus>,
        directory: &Directory,
        probed: &BTreeSet<Ipv4Addr>,
    ) {
        let members = directory.members.iter();
        let nodes: BTreeMap<_, _> = members
            .map(|(id, member)| (member.address(), (id, &member.name)))
            .collect();
        let relays = directory.members.values().filter(|member| member.relay);
        let mut relays = Vec::from_iter(relays.map(Member::address));
        relays.retain(|relay| Some(*relay) != self.address);
        for status in peers {
            let Some(&(id, name)) = nodes.get(&status.address) else {
                continue;
            };
            if status.endpoint.is_none() && probed.contains(&status.address) {
                self.unreached.push(id.clone());
            }
            let relay = status
                .path
                .as_ref()
                .and_then(|path| nodes.get(&path.relay?));
            self.peers.push(NodePath {
                id: id.clone(),
                name: name.clone(),
                relay: relay.map(|&(_, name)| name.clone()),
                can_be_relayed: relays.iter().any(|relay| *relay != status.address),
                status,
            });
        }
    }
}
