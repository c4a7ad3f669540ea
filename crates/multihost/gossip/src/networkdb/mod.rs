//! NetworkDB: which node is in which network, and the tables that the nodes of a network share.
//!
//! ```text
//!  NodeEvent, NetworkEvent ──► every node of the cluster, piggybacked on SWIM's gossip
//!  TableEvent              ──► the nodes of the event's network: gossip (UDP) and bulk sync (TCP)
//!  NetworkPushPull         ──► inside SWIM's push/pull
//! ```
//!
//! The node that writes an entry owns it. When the owner leaves the network or the cluster, its entries are deleted. When
//! the owner *fails*, its entries are hidden but kept, and its later events are still accepted if other nodes relay them, so
//! that everything is in place when the owner returns. After the return, its entries stay hidden until the owner has sent a
//! bulk sync, or for [`state::RETURN_GRACE`] at most: an address that it gave up while it was unreachable must not reappear.
//!
//! **Order.** For one key the highest Lamport time wins; between equal times the greater owner name wins. So all nodes end
//! up with the same entry. An address that moves from one node to another is two entries under two keys, and nothing orders
//! those: the delete of the old entry can arrive after the new entry. Two things are guaranteed: the delete does arrive
//! (repeated gossip, relays, and tombstones kept for 30 minutes in every bulk sync), and an owner revokes entries that other
//! nodes attribute to it by mistake. A user who keeps entries by key, and for each address prefers the entry set last,
//! therefore always ends up with the current location.

mod attachments;
mod bulk_sync;
mod clock;
mod confirmations;
mod entries;
mod gossip;
mod local;
mod peers;
mod receive;
mod returned_nodes;
mod state;

use std::time::Instant;

use rand::rngs::StdRng;

use crate::model::Peer as PublicPeer;
use state::{Network, Peer, REAP_PERIOD};
pub use state::{NetworkDb, StreamRequest};

impl NetworkDb {
    /// Returns the number of joined networks, of visible entries in them (including this node's own), and of messages that
    /// wait to be gossiped.
    pub fn counts(&self) -> (usize, usize, usize) {
        let joined = || self.networks.values().filter(|n| n.is_joined());
        let entries = joined().flat_map(|n| n.entries.values());
        let live = entries.filter(|e| self.is_visible(e) || (e.owner == self.name && !e.deleted()));
        let queued: usize = self
            .networks
            .values()
            .map(|n| n.broadcasts.len() + n.rebroadcasts.len())
            .sum();
        (
            joined().count(),
            live.count(),
            queued + self.node_broadcasts.len() + self.network_broadcasts.len(),
        )
    }

    /// Lists the active nodes, this node first.
    pub fn cluster_peers(&self) -> Vec<PublicPeer> {
        let others = self.peers.iter().filter(|(_, peer)| peer.is_active());
        std::iter::once(self.public_self())
            .chain(others.map(|(name, peer)| public_peer(name, peer)))
            .collect()
    }

    /// Lists the active nodes of a network, including this node if it has joined.
    pub fn network_peers(&self, network: &str) -> Vec<PublicPeer> {
        let joined = self.networks.get(network).is_some_and(Network::is_joined);
        let others = self
            .attached(network)
            .map(|(name, peer)| public_peer(name, peer));
        let this_node = joined.then(|| self.public_self());
        this_node.into_iter().chain(others).collect()
    }

    fn public_self(&self) -> PublicPeer {
        PublicPeer {
            name: self.name.clone(),
            addr: self.addr.ip(),
        }
    }

    pub fn poll_timeout(&self) -> Instant {
        let syncs = self
            .networks
            .values()
            .filter_map(|n| n.scheduled_syncs.first());
        let gossip = self.networks.values().filter_map(Network::gossip_at);
        let hidden = self.peers.values().filter_map(|peer| peer.hidden_until);
        syncs
            .copied()
            .chain(gossip)
            .chain(hidden)
            .chain(self.pending_syncs.values().copied())
            .chain(self.returned_nodes.poll_timeout())
            .fold(self.next_reap, Instant::min)
    }

    /// Runs everything that is due, except for gossip: see [`NetworkDb::gossip`].
    pub fn handle_timeout(&mut self, now: Instant, rng: &mut StdRng) {
        self.reveal_overdue(now);
        self.sync_timeout(now, rng);
        if self.next_reap <= now {
            self.next_reap = now + REAP_PERIOD;
            self.reap(now);
        }
    }
}

fn public_peer(name: &str, peer: &Peer) -> PublicPeer {
    PublicPeer {
        name: name.to_owned(),
        addr: peer.addr.ip(),
    }
}
