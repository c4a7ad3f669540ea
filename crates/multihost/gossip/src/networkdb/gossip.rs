//! Gossip of node and network events to the whole cluster, and of table events to the nodes of their network. The latter only
//! happens while one of them knows no pushes.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;
use rand::rngs::StdRng;

use super::state::{Datagram, Network, NetworkDb, StreamRequest};
use crate::{
    broadcast::{Queue, Round, pick},
    wire::{
        networkdb::{Presence, TableEvent, compound},
        packet::UDP_BUFFER_SIZE,
    },
};

const GOSSIP_NODES: usize = 3;
const COMPOUND_HEADER: usize = 5;
const COMPOUND_OVERHEAD: usize = 4;
/// Upper bound for the size of this node's own network event.
const NETWORK_EVENT_ROOM: usize = 128;
/// The longest table event that fits into a datagram beside this node's network event.
const MAX_EVENT: usize =
    UDP_BUFFER_SIZE - COMPOUND_HEADER - 2 * COMPOUND_OVERHEAD - NETWORK_EVENT_ROOM;
/// For this long after a join, every round of gossip repeats this node's network event: peers refuse entries of a node that
/// they do not know to be in the network.
const RECENT_JOIN: Duration = Duration::from_secs(5);

/// The longest message that fits into a datagram.
pub const MAX_PAYLOAD: usize = UDP_BUFFER_SIZE;

impl NetworkDb {
    /// Queues a table event of this node. An event too long for a datagram is sent to every peer over a stream instead.
    pub(super) fn broadcast(&mut self, event: &TableEvent) {
        let message = Bytes::from(event.to_gossip_message());
        if message.len() > MAX_EVENT {
            let peers = self
                .attached(&event.network_id)
                .filter(|(_, peer)| !peer.digests);
            let peers = peers.map(|(_, peer)| peer.addr);
            let requests: Vec<StreamRequest> = peers
                .map(|to| StreamRequest::UserMessage {
                    to,
                    payload: message.to_vec(),
                })
                .collect();
            self.stream_requests.extend(requests);
        } else if let Some(network) = self.networks.get_mut(&event.network_id) {
            network.broadcasts.push(Some(queue_name(event)), message);
        }
    }

    /// Runs the gossip rounds that are due.
    pub(super) fn gossip(&mut self, now: Instant, rng: &mut StdRng) {
        let due: Vec<String> = self
            .networks
            .iter()
            .filter(|(_, network)| network.gossip_at().is_some_and(|at| at <= now))
            .map(|(id, _)| id.clone())
            .collect();
        for id in due {
            let round = self.gossip_in(now, rng, &id);
            self.datagrams.extend(round);
        }
    }

    /// Whether a node of the network depends on gossip for table events.
    pub(super) fn needs_gossip(&self, id: &str) -> bool {
        let mut peers = self.classic.iter().filter_map(|name| self.peers.get(name));
        peers.any(|peer| peer.is_attached(id))
    }

    fn gossip_in(&mut self, now: Instant, rng: &mut StdRng, id: &str) -> Option<Datagram> {
        let peers: Vec<SocketAddr> = self.attached(id).map(|(_, peer)| peer.addr).collect();
        let nodes = peers.len() + 1;
        let join = Bytes::from(
            self.own_network_event(id, Presence::Join)
                .to_gossip_message(),
        );
        let needs_gossip = self.needs_gossip(id);
        let network = self.networks.get_mut(id)?;
        if peers.is_empty() {
            network.schedule.postpone(now);
            return None;
        }
        if !needs_gossip {
            (network.broadcasts, network.rebroadcasts) = (Queue::default(), Queue::default());
            return None;
        }
        let round = network.schedule.start_round(now);
        let mut limit = UDP_BUFFER_SIZE - COMPOUND_HEADER;
        let mut messages = Vec::new();
        if now.saturating_duration_since(network.joined_at) < RECENT_JOIN {
            limit = limit.saturating_sub(join.len() + COMPOUND_OVERHEAD);
            messages.push(join);
        }
        for queue in [&mut network.broadcasts, &mut network.rebroadcasts] {
            messages.extend(queue.take(round, COMPOUND_OVERHEAD, &mut limit, nodes));
        }
        let to = pick(rng, peers, GOSSIP_NODES);
        Some(Datagram {
            to,
            payload: compound(&messages),
        })
    }

    /// Takes node and network events for one datagram of the cluster's gossip.
    pub fn cluster_gossip(
        &mut self,
        round: Round,
        overhead: usize,
        limit: &mut usize,
        nodes: usize,
    ) -> Vec<Bytes> {
        let mut out = self.network_broadcasts.take(round, overhead, limit, nodes);
        out.extend(self.node_broadcasts.take(round, overhead, limit, nodes));
        out
    }
    pub fn has_unsent_cluster_gossip(&self) -> bool {
        self.network_broadcasts.has_unsent() || self.node_broadcasts.has_unsent()
    }
    pub fn has_cluster_gossip(&self) -> bool {
        !(self.network_broadcasts.is_empty() && self.node_broadcasts.is_empty())
    }
}

impl Network {
    /// Queues another node's table event, unless it is too long for a datagram: bulk sync spreads those.
    pub(super) fn rebroadcast(&mut self, event: &TableEvent) {
        let message = event.to_gossip_message();
        if message.len() <= MAX_EVENT {
            self.rebroadcasts.push(Some(queue_name(event)), message);
        }
    }
}

/// Names a table event in a queue, so that a newer event for the same entry replaces it.
fn queue_name(event: &TableEvent) -> String {
    format!("{}/{}", event.table_name, event.key)
}
