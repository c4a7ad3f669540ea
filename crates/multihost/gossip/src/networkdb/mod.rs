//! NetworkDB: which node is in which network, and the tables that the nodes of a network share.
//!
//! ```text
//!  NodeEvent, NetworkEvent ──► every node of the cluster, piggybacked on SWIM's gossip
//!  TableEvent              ──► the nodes of the event's network: gossip (UDP) and bulk sync (TCP), as in Docker;
//!                              between Pontoon's nodes, pushes (UDP) and pulls (TCP)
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
mod outbox;
mod peers;
mod pull;
mod pull_progress;
mod push;
mod receive;
mod returned_nodes;
mod state;
mod table;

use std::time::Instant;

use rand::rngs::StdRng;

use crate::model::Peer as PublicPeer;
pub use outbox::Outbox;
use state::{Network, Peer, REAP_PERIOD};
pub use state::{NetworkDb, StreamRequest};
pub use table::{Entries, Entry, Share, entry_id};

impl NetworkDb {
    /// Returns the number of joined networks, of visible entries in them (including this node's own), and of messages that
    /// wait to be gossiped.
    pub fn counts(&self) -> (usize, usize, usize) {
        let joined = || self.networks.values().filter(|n| n.is_joined());
        let shares = joined().flat_map(|n| n.entries.shares());
        let shown =
            shares.filter(|(owner, _)| ***owner == self.name || self.shows_entries_of(owner));
        let live = shown
            .flat_map(|(_, share)| share.iter())
            .filter(|entry| !entry.deleted());
        let is_active =
            |name: &&std::sync::Arc<str>| self.peers.get(&***name).is_some_and(Peer::is_active);
        let queued: usize = self
            .networks
            .values()
            .map(|n| {
                n.broadcasts.len()
                    + n.rebroadcasts.len()
                    + n.outbox.waiting().filter(is_active).count()
            })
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
        let joined = || self.networks.values().filter(|n| n.is_joined());
        let pushes = joined().filter_map(|n| n.outbox.poll_timeout(n.entries.of(&self.name)));
        let digests = joined().filter_map(|n| Some(n.unanswered_digest.as_ref()?.0));
        syncs
            .copied()
            .chain(gossip)
            .chain(pushes)
            .chain(digests)
            .chain(self.hidden.values().copied())
            .chain(self.pending_syncs.values().copied())
            .chain(self.returned_nodes.poll_timeout())
            .fold(self.next_reap, Instant::min)
    }

    /// Runs everything that is due.
    pub fn handle_timeout(&mut self, now: Instant, rng: &mut StdRng) {
        self.reveal_overdue(now);
        self.sync_timeout(now, rng);
        self.push(now);
        self.gossip(now, rng);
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
