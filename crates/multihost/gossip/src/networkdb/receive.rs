//! Messages from other nodes: single events, compounds and bulk syncs.

use std::time::{Duration, Instant};

use super::{
    state::{NetworkDb, REAP_ENTRY, StreamRequest},
    table::{Entry, entry_id},
};
use crate::wire::networkdb::{BulkSyncMessage, Change, Envelope, TableEvent, open, parts};

/// Docker's `maxQueueLenBroadcastOnSync`: events from a bulk sync are not relayed if the queue is longer.
const MAX_QUEUE_ON_SYNC: usize = 500;
/// Maximum nesting of compounds and bulk syncs. Docker never nests more than three levels.
const MAX_DEPTH: u8 = 4;
/// How long a node may have been gone when it is found to have failed. A suspicion that nobody
/// confirms lasts 24 s in a cluster of up to ten nodes.
const FAILURE_DELAY: Duration = Duration::from_secs(30);
/// How long this node defends its entries against a node that it has just met.
const CONTEST: Duration = Duration::from_secs(10);

impl NetworkDb {
    /// Handles one gossip message from a datagram, a stream or a push/pull.
    pub fn handle(&mut self, now: Instant, bytes: &[u8]) {
        self.handle_nested(now, bytes, false, 0);
    }

    /// Handles the table events of a pull.
    pub(super) fn handle_synced(&mut self, now: Instant, bytes: &[u8]) {
        self.handle_nested(now, bytes, true, 1);
    }

    fn handle_nested(&mut self, now: Instant, bytes: &[u8], bulk: bool, depth: u8) {
        match open(bytes) {
            Ok(Envelope::Compound(data)) if depth < MAX_DEPTH => {
                for part in parts(&data) {
                    self.handle_nested(now, part, bulk, depth + 1);
                }
            }
            Ok(Envelope::BulkSync(sync)) if !bulk => self.handle_bulk_sync(now, sync, depth),
            Ok(Envelope::Node(event)) if event.node_name != self.name => {
                self.handle_node_event(now, event, true);
            }
            Ok(Envelope::Network(event)) if event.node_name != self.name => {
                if self.handle_network_event(now, &event) {
                    self.broadcast_network_event(&event);
                }
            }
            Ok(Envelope::Table(event)) if event.node_name == self.name => {
                self.handle_own_table_event(now, &event);
            }
            Ok(Envelope::Table(event)) => self.handle_table_event(now, event, bulk),
            Ok(Envelope::PushPull(state)) => self.merge(now, state),
            Ok(Envelope::Confirmation(event)) => self.handle_confirmation(event),
            Ok(Envelope::Push(push)) => self.handle_push(now, push),
            Ok(Envelope::Receipt(receipt)) => {
                if let Some(network) = self.networks.get_mut(&receipt.network_id) {
                    network.outbox.handle_receipt(now, &receipt);
                }
            }
            Ok(Envelope::Digest(digest)) => self.handle_digest(&digest),
            Ok(Envelope::Node(_) | Envelope::Network(_)) => {}
            Ok(
                Envelope::Compound(_)
                | Envelope::BulkSync(_)
                | Envelope::Pull(_)
                | Envelope::Piece(_),
            )
            | Err(_) => self.rejected += 1,
        }
    }

    fn handle_bulk_sync(&mut self, now: Instant, sync: BulkSyncMessage, depth: u8) {
        if !self.table_clock.witness(sync.l_time) {
            self.rejected += 1;
            return;
        }
        self.handle_nested(now, &sync.payload, true, depth + 1);
        self.reveal_entries_of(&sync.node_name);
        if sync.unsolicited {
            let (peer, networks) = (sync.node_name, sync.networks);
            self.stream_requests
                .push_back(StreamRequest::BulkSyncReply { peer, networks });
        } else {
            self.handle_sync_reply(&sync.node_name, &sync.networks);
        }
    }

    pub(super) fn handle_table_event(&mut self, now: Instant, event: TableEvent, bulk: bool) {
        if event.table_name.contains('/') || !self.table_clock.witness(event.l_time) {
            self.rejected += 1;
            return;
        }
        let network = self.networks.get(&event.network_id);
        let Some(network) = network.filter(|n| n.is_joined()) else {
            return;
        };
        let in_sync = network.in_sync;
        let deletes = match Change::try_from(event.r#type) {
            Ok(Change::Create | Change::Update) => false,
            Ok(Change::Delete) => true,
            _ => {
                self.rejected += 1;
                return;
            }
        };
        let owner = self.peers.get(&event.node_name);
        if !owner.is_some_and(|peer| peer.is_attached(&event.network_id)) {
            // The owner may have joined without this node knowing it yet. Docker waits up to 30 s for the next bulk sync;
            // we request one.
            if !bulk && !owner.is_some_and(|peer| peer.attachments.contains_key(&event.network_id))
            {
                self.schedule_sync(now, &event.network_id);
            }
            return;
        }
        let residual = match u64::try_from(event.residual_reap_time) {
            Ok(0) | Err(_) => REAP_ENTRY,
            Ok(secs) => Duration::from_secs(secs).min(REAP_ENTRY),
        };
        let new = Entry {
            l_time: event.l_time,
            id: entry_id(&event.table_name, &event.key),
            owner: event.node_name.as_str().into(),
            value: (*event.value).into(),
            updated: event.r#type() == Change::Update,
            reap_at: deletes.then(|| now + residual),
        };
        let old = network.entries.get(&new.id);
        if let Some(old) = old
            && !self.supersedes(&new, old)
        {
            if !deletes
                && old.owner != new.owner
                && let Some(former) = self.peers.get_mut(&*old.owner)
            {
                former.successor = Some(event.node_name);
            }
            return;
        }
        // This host's former agent at another address may not have been found dead yet. The time
        // limit ends the contest if both nodes are alive.
        let may_be_former_agent = owner.is_some_and(|peer| now < peer.first_seen + CONTEST);
        if (deletes || may_be_former_agent)
            && let Some(own) = old.filter(|old| *old.owner == self.name && !old.deleted())
        {
            // The key has moved from that node to this one: give our entry a newer time.
            let own = Entry {
                l_time: self.table_clock.tick(),
                ..Entry::clone(own)
            };
            self.correct_entry(now, &event, own);
            return;
        }
        // The delete of an unknown entry is relayed only if it came by bulk sync and will not expire soon. Otherwise such
        // deletes would circulate forever.
        let relay = match old {
            None if deletes => bulk && residual > REAP_ENTRY / 6,
            _ => true,
        };
        self.replace_entry(&event.network_id, new);
        if relay
            && in_sync
            && self.needs_gossip(&event.network_id)
            && let Some(network) = self.networks.get_mut(&event.network_id)
            && !(bulk && network.rebroadcasts.len() > MAX_QUEUE_ON_SYNC)
        {
            network.rebroadcast(&event);
        }
    }

    /// Whether `new` takes the place of `old`.
    fn supersedes(&self, new: &Entry, old: &Entry) -> bool {
        self.has_moved(old, new) || (new.is_newer_than(old) && !self.has_moved(new, old))
    }

    /// Whether an entry has passed from a failed node to one that is new since then. Their times
    /// say nothing: a host that returns at another address has a new name and a new clock.
    fn has_moved(&self, from: &Entry, to: &Entry) -> bool {
        if !self.failed.contains(&*from.owner) || from.deleted() || to.deleted() {
            return false;
        }
        let owners = self.peers.get(&*from.owner).zip(self.peers.get(&*to.owner));
        owners
            .is_some_and(|(old, new)| new.is_active() && new.first_seen + FAILURE_DELAY > old.since)
    }

    /// Handles an event that names this node as the owner. If it is newer than what this node has, another node kept the
    /// entry longer than its tombstone lived, for example during a long partition: broadcast the current state.
    fn handle_own_table_event(&mut self, now: Instant, event: &TableEvent) {
        if !self.table_clock.witness(event.l_time) {
            self.rejected += 1;
            return;
        }
        let network = self.networks.get(&event.network_id);
        let Some(network) = network.filter(|n| n.is_joined()) else {
            return;
        };
        let (table, key) = (&event.table_name, &event.key);
        let current = match network.entries.get(&entry_id(table, key)) {
            Some(held) if held.l_time >= event.l_time => return,
            Some(held) if *held.owner != self.name => return,
            Some(held) => Entry {
                l_time: self.table_clock.tick(),
                ..Entry::clone(held)
            },
            None if event.r#type == i32::from(Change::Delete) => return,
            None => Entry {
                l_time: self.table_clock.tick(),
                id: entry_id(table, key),
                owner: self.name.as_str().into(),
                value: (*event.value).into(),
                updated: false,
                reap_at: Some(now + REAP_ENTRY),
            },
        };
        tracing::debug!(
            network = event.network_id,
            table,
            key,
            "another node has a stale copy of an entry of this node: correcting it"
        );
        self.correct_entry(now, event, current);
    }

    /// Stores and broadcasts this node's entry in answer to an event that contradicts it.
    fn correct_entry(&mut self, now: Instant, event: &TableEvent, entry: Entry) {
        let entry = Entry {
            updated: false,
            ..entry
        };
        let correction = entry.event(now, &event.network_id);
        self.replace_entry(&event.network_id, entry);
        self.broadcast(&correction);
    }
}
