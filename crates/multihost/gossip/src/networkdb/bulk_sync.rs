//! Bulk sync: one node sends everything it knows about some networks to another, which answers in kind.
//!
//! This module also decides when to sync, and with whom. With a peer that knows digests, that is a pull (`pull.rs`).
//!
//! Docker syncs when it joins a network (with all peers, one after the other), every 30 seconds, and with a failed node that
//! it has reached again. We do it as follows:
//!
//! * After a join, sync with three peers.
//! * When nodes return from failure, sync with three of them at once. Each answer contains everything that the other side
//!   of the partition knows, so the remaining nodes need not be asked.
//! * Treat a node that missed a single probe as returning, too. Gossip is repeated only for a short time, and Docker's nodes
//!   stay wrong for up to 30 seconds after an interruption too short for them to be declared dead.

use std::time::{Duration, Instant};

use prost::Message as _;
use rand::{RngExt, rngs::StdRng};

use super::state::{Network, NetworkDb, Peer, StreamRequest};
use crate::{
    broadcast::pick,
    model::Event,
    wire::networkdb::{
        BulkSyncMessage, Change, MessageType, NetworkEvent, Presence, compound, wrap,
    },
};

/// Docker's interval.
const PERIOD: Duration = Duration::from_secs(30);
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
pub const RETRY: Duration = Duration::from_secs(1);
/// Peers that a node syncs with at once after joining a network. Later one at a time is enough.
const INITIAL_SYNC_PEERS: usize = 3;
/// If no peer has answered this long after a join, start to relay events anyway.
pub const RELAY_WITHOUT_SYNC_AFTER: Duration = Duration::from_secs(5);
/// How many peers of a network, on average, rejoin with a node that returned.
const REJOINING_PEERS: usize = 6;
/// After this time in a cluster, a node has heard of every other node of its networks.
const SETTLED_AFTER: Duration = Duration::from_secs(10);
const SYNC_DELAY: Duration = Duration::from_millis(100);

impl NetworkDb {
    /// A node returned from failure, or answers again after a missed probe. A few of its peers ask it for what they missed
    /// and pass that on. If all of them asked, a node in a large cluster would be overrun.
    pub fn handle_return(&mut self, now: Instant, rng: &mut StdRng, name: &str) {
        self.check_peer(now, name, None);
        let common = self.common_networks(name);
        let peers = common
            .iter()
            .map(|id| self.attached(id).count())
            .min()
            .unwrap_or(0);
        let chosen =
            peers <= REJOINING_PEERS || rng.random_ratio(REJOINING_PEERS as u32, peers as u32);
        if common.is_empty() || !chosen {
            return;
        }
        self.pending_syncs.remove(name);
        self.returned_nodes.add(name);
    }

    /// Schedules a bulk sync of every network: this node itself may have been cut off.
    pub fn sync_all_networks(&mut self, now: Instant) {
        // Answers that were on their way are lost.
        self.pending_syncs.clear();
        let ids: Vec<String> = self.networks.keys().cloned().collect();
        for id in ids {
            self.schedule_sync(now, &id);
        }
        for network in self.networks.values_mut() {
            let waiting: Vec<_> = network.outbox.waiting().cloned().collect();
            waiting
                .iter()
                .for_each(|peer| network.outbox.hurry(now, peer));
        }
    }

    /// Schedules a bulk sync of a network unless one is due within a second.
    pub(super) fn schedule_sync(&mut self, now: Instant, id: &str) {
        if let Some(network) = self.networks.get_mut(id).filter(|n| n.is_joined())
            && network
                .scheduled_syncs
                .first()
                .is_none_or(|first| *first > now + Duration::from_secs(1))
        {
            network.scheduled_syncs.insert(now + SYNC_DELAY);
        }
    }

    pub(super) fn sync_timeout(&mut self, now: Instant, rng: &mut StdRng) {
        for name in self.returned_nodes.take(now, rng) {
            if let Some(to) = self.addr_of(&name) {
                self.stream_requests.push_back(StreamRequest::Rejoin { to });
            }
        }
        self.digest_timeout(now);
        let overdue = self.pending_syncs.extract_if(.., |_, at| *at <= now);
        let overdue: Vec<String> = overdue.map(|(name, _)| name).collect();
        for name in overdue {
            self.handle_sync_failed(now, &name);
        }
        let due: Vec<String> = self
            .networks
            .iter()
            .filter(|(_, n)| n.scheduled_syncs.first().is_some_and(|at| *at <= now))
            .map(|(id, _)| id.clone())
            .collect();
        for id in due {
            self.sync_network(now, rng, &id);
        }
    }

    fn sync_network(&mut self, now: Instant, rng: &mut StdRng, id: &str) {
        let peers: Vec<String> = self.attached(id).map(|(name, _)| name.to_owned()).collect();
        let alone = peers.is_empty();
        let is_settled = |peer: &Peer| peer.is_active() && peer.since + SETTLED_AFTER <= now;
        if alone && self.peers.values().any(is_settled) {
            self.report_synced(id);
        }
        let is_pulled = |name: &String| {
            self.networks
                .get(id)
                .is_some_and(|n| n.pulls.contains_key(name))
        };
        let available: Vec<String> = peers
            .into_iter()
            .filter(|name| !self.pending_syncs.contains_key(name) && !is_pulled(name))
            .collect();
        let Some(network) = self.networks.get_mut(id) else {
            return;
        };
        while network.scheduled_syncs.first().is_some_and(|at| *at <= now) {
            network.scheduled_syncs.pop_first();
        }
        if !alone && available.is_empty() {
            // Every peer still has to answer an earlier sync.
            network.scheduled_syncs.insert(now + RETRY);
        } else if network.scheduled_syncs.is_empty() {
            network
                .scheduled_syncs
                .insert(now + PERIOD.mul_f64(rng.random_range(0.9..1.1)));
        }
        let is_overdue =
            now >= network.joined_at + RELAY_WITHOUT_SYNC_AFTER && network.pulls.is_empty();
        network.in_sync |= alone || is_overdue;
        let in_sync = network.in_sync;
        for peer in pick(rng, available, if in_sync { 1 } else { INITIAL_SYNC_PEERS }) {
            if !self.knows_digests(&peer) {
                self.stream_requests
                    .push_back(StreamRequest::BulkSync { peer });
                continue;
            }
            self.send_digest(&peer, id, false);
            match self.networks.get_mut(id) {
                Some(network) if in_sync => network.unanswered_digest = Some((now + RETRY, peer)),
                _ => self.start_pull(&peer, id),
            }
        }
    }

    /// Syncs all common networks with a peer that this node has just joined the cluster through,
    /// has reached again, or reaches only over streams.
    pub fn sync_with(&mut self, peer: String) {
        if !self.knows_digests(&peer) {
            return self
                .stream_requests
                .push_back(StreamRequest::BulkSync { peer });
        }
        for id in self.common_networks(&peer) {
            self.send_digest(&peer, &id, false);
            self.start_pull(&peer, &id);
        }
    }

    /// Encodes the bulk sync for a peer once its stream is open. Network events come first: without them, the receiver
    /// would refuse the entries of nodes that it does not know to be in the network.
    pub fn bulk_sync_message(
        &mut self,
        now: Instant,
        peer: &str,
        networks: Vec<String>,
        unsolicited: bool,
    ) -> Vec<u8> {
        let joined = |id: &&String| self.networks.get(*id).is_some_and(Network::is_joined);
        let mut messages = Vec::new();
        for id in networks.iter().filter(joined) {
            let events = self.join_events(id);
            messages.extend(events.iter().map(NetworkEvent::to_gossip_message));
        }
        for id in networks.iter().filter(joined) {
            let Some(network) = self.networks.get(id) else {
                continue;
            };
            for entry in network.entries.shares().flat_map(|(_, share)| share.iter()) {
                let mut event = entry.event(now, id);
                if !entry.deleted() {
                    event.set_type(Change::Create);
                }
                messages.push(event.to_gossip_message());
            }
        }
        let sync = BulkSyncMessage {
            l_time: self.table_clock.tick(),
            unsolicited,
            node_name: self.name.clone(),
            networks,
            payload: compound(&messages),
        };
        if unsolicited {
            self.pending_syncs
                .insert(peer.to_owned(), now + REPLY_TIMEOUT);
        }
        wrap(MessageType::BulkSync, sync.encode_to_vec())
    }

    /// Returns a join event for every node of a network, this node first.
    fn join_events(&self, id: &str) -> Vec<NetworkEvent> {
        let event = |name: &str, l_time| NetworkEvent {
            r#type: Presence::Join.into(),
            l_time,
            node_name: name.to_owned(),
            network_id: id.to_owned(),
        };
        let own = self
            .networks
            .get(id)
            .map(|network| event(&self.name, network.l_time));
        let others = self.peers.iter().filter_map(|(name, peer)| {
            let attachment = peer.attachments.get(id).filter(|a| a.is_live())?;
            Some(event(name, attachment.l_time))
        });
        own.into_iter().chain(others).collect()
    }

    pub(super) fn report_synced(&mut self, id: &str) {
        let network = id.to_owned();
        self.events.push_back(Event::Synced { network });
    }

    /// A bulk sync or pull that this node started has ended.
    pub(super) fn handle_sync_reply(&mut self, peer: &str, networks: &[String]) {
        self.pending_syncs.remove(peer);
        for id in networks {
            if let Some(network) = self.networks.get_mut(id) {
                network.in_sync = true;
                self.report_synced(id);
            }
        }
        self.returned_nodes.count_answer(networks);
        let adds_nothing = |name: &&String| {
            let common = self.common_networks(name);
            common.iter().all(|id| self.returned_nodes.is_answered(id))
        };
        let redundant: Vec<String> = self
            .returned_nodes
            .waiting()
            .filter(adds_nothing)
            .cloned()
            .collect();
        for name in redundant {
            self.returned_nodes.remove(&name);
        }
    }

    /// A peer was unreachable or did not answer a bulk sync in time: sync with another one.
    pub fn handle_sync_failed(&mut self, now: Instant, peer: &str) {
        self.pending_syncs.remove(peer);
        for id in self.common_networks(peer) {
            self.schedule_sync(now, &id);
        }
    }
}
