//! Which nodes are in which networks: network events, and the push/pull exchange that repeats them.

use std::time::Instant;

use prost::Message as _;

use super::state::{Attachment, NetworkDb, REAP_NETWORK};
use crate::wire::networkdb::{
    MessageType, NetworkEntry, NetworkEvent, NetworkPushPull, NodeEvent, Presence, wrap,
};

use crate::wire::sync::hash;

impl NetworkDb {
    /// Applies a network event of another node. Returns whether it was new.
    pub(super) fn handle_network_event(&mut self, now: Instant, event: &NetworkEvent) -> bool {
        if !self.network_clock.witness(event.l_time) {
            self.rejected += 1;
            return false;
        }
        let joins = match Presence::try_from(event.r#type) {
            Ok(Presence::Join) => true,
            Ok(Presence::Leave) => false,
            _ => return false,
        };
        let peer = self.peers.get_mut(&event.node_name);
        let Some(peer) = peer.filter(|peer| !peer.left) else {
            return false;
        };
        let network = &event.network_id;
        let was_attached = peer.is_attached(network);
        match peer.attachments.get_mut(network) {
            Some(known) if known.l_time >= event.l_time => return false,
            Some(known) => {
                known.l_time = event.l_time;
                known.reap_at = (!joins).then(|| now + REAP_NETWORK);
            }
            None if joins => {
                let attachment = Attachment {
                    l_time: event.l_time,
                    reap_at: None,
                };
                peer.attachments.insert(network.clone(), attachment);
            }
            None => return false,
        }
        if !joins {
            self.forget_entries_of(&event.node_name, Some(network));
        } else if !was_attached {
            self.check_peer(now, &event.node_name, Some(network));
        }
        true
    }

    /// Notes that a node has joined a network, unless it is known to be there. Returns the event if it was new.
    pub(super) fn attach(
        &mut self,
        now: Instant,
        node: &str,
        id: &str,
        l_time: u64,
    ) -> Option<NetworkEvent> {
        self.peers.get(node).filter(|peer| !peer.is_attached(id))?;
        let event = NetworkEvent {
            r#type: Presence::Join.into(),
            l_time,
            node_name: node.to_owned(),
            network_id: id.to_owned(),
        };
        self.handle_network_event(now, &event).then_some(event)
    }

    /// The digest of which active node is in which network.
    pub fn attachments_digest(&self) -> u64 {
        let own = self
            .networks
            .iter()
            .filter(|(_, network)| network.is_joined());
        let own = own.map(|(id, _)| (&self.name, id));
        let active = self.peers.iter().filter(|(_, peer)| peer.is_active());
        let others = active.flat_map(|(name, peer)| {
            let live = peer.attachments.iter().filter(|(_, a)| a.is_live());
            live.map(move |(id, _)| (name, id))
        });
        own.chain(others)
            .fold(0, |all, (name, id)| all ^ hash(name, hash(id, 0)))
    }

    /// Returns the event that says that this node joined or left a network.
    pub(super) fn own_network_event(&self, id: &str, presence: Presence) -> NetworkEvent {
        NetworkEvent {
            r#type: presence.into(),
            l_time: self.networks.get(id).map_or(0, |network| network.l_time),
            node_name: self.name.clone(),
            network_id: id.to_owned(),
        }
    }

    /// Queues a network event, of this node or of another, for the whole cluster.
    pub(super) fn broadcast_network_event(&mut self, event: &NetworkEvent) {
        let name = format!("{}/{}", event.network_id, event.node_name);
        self.network_broadcasts
            .push(Some(name), event.to_gossip_message());
    }

    /// Encodes this node's half of a push/pull: the networks of all nodes.
    pub fn local_state(&mut self, join: bool) -> Vec<u8> {
        if join {
            // Must be newer than whatever the other side recorded while this node was away.
            let l_time = self.network_clock.tick();
            for network in self.networks.values_mut() {
                network.l_time = l_time;
            }
        }
        let own = self.networks.iter().map(|(id, network)| NetworkEntry {
            network_id: id.clone(),
            l_time: network.l_time,
            node_name: self.name.clone(),
            leaving: !network.is_joined(),
        });
        let others = self.peers.iter().flat_map(|(name, peer)| {
            peer.attachments
                .iter()
                .map(|(id, attachment)| NetworkEntry {
                    network_id: id.clone(),
                    l_time: attachment.l_time,
                    node_name: name.clone(),
                    leaving: !attachment.is_live(),
                })
        });
        let state = NetworkPushPull {
            l_time: self.network_clock.now(),
            networks: own.chain(others).collect(),
            node_name: self.name.clone(),
        };
        wrap(MessageType::PushPull, state.encode_to_vec())
    }

    /// Merges the other node's half of a push/pull. Schedules a bulk sync for networks in which it names new peers.
    pub fn merge(&mut self, now: Instant, state: NetworkPushPull) {
        let node_event = NodeEvent {
            r#type: Presence::Join.into(),
            l_time: state.l_time,
            node_name: state.node_name,
        };
        self.handle_node_event(now, node_event, false);
        for entry in state.networks {
            if entry.node_name == self.name {
                continue;
            }
            let is_attached = |db: &Self| {
                db.peers
                    .get(&entry.node_name)
                    .is_some_and(|peer| peer.is_attached(&entry.network_id))
            };
            let was_attached = is_attached(self);
            let presence = if entry.leaving {
                Presence::Leave
            } else {
                Presence::Join
            };
            self.handle_network_event(
                now,
                &NetworkEvent {
                    r#type: presence.into(),
                    l_time: entry.l_time,
                    node_name: entry.node_name.clone(),
                    network_id: entry.network_id.clone(),
                },
            );
            if !was_attached && is_attached(self) {
                self.schedule_sync(now, &entry.network_id);
            }
        }
    }
}
