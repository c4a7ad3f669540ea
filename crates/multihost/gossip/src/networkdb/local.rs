//! Changes made by this node: joining and leaving networks, setting and deleting entries.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{
    outbox::Outbox,
    state::{Network, NetworkDb, REAP_ENTRY, REAP_NETWORK},
    table::{Entry, entry_id},
};
use crate::{
    broadcast::Queue,
    records::OVERLAY_PEER_TABLE,
    wire::networkdb::{Change, Presence},
};

impl NetworkDb {
    pub fn join_network(&mut self, now: Instant, id: &str) {
        let network = self
            .networks
            .entry(id.to_owned())
            .or_insert_with(|| Network::new(now));
        if network.l_time != 0 && network.is_joined() {
            return;
        }
        network.l_time = self.network_clock.tick();
        network.joined_at = now;
        network.reap_at = None;
        network.in_sync = false;
        network.outbox = Outbox::new(now);
        // Sync at once, again when events that were on their way have arrived, and once more in case a sync was lost.
        network.scheduled_syncs =
            BTreeSet::from([0, 1000, 3000].map(|ms| now + Duration::from_millis(ms)));
        let event = self.own_network_event(id, Presence::Join);
        self.broadcast_network_event(&event);
        // Repeat the deletes of the last time that this node left the network: others may have missed them.
        for entry in self.own_entries(id) {
            self.broadcast(&entry.event(now, id));
        }
    }

    fn own_entries(&self, id: &str) -> Vec<Entry> {
        let own = self
            .networks
            .get(id)
            .into_iter()
            .flat_map(|n| n.entries.of(&self.name).iter());
        own.map(|entry| Entry::clone(entry)).collect()
    }

    pub fn leave_network(&mut self, now: Instant, id: &str) {
        let Some(network) = self.networks.get_mut(id).filter(|n| n.is_joined()) else {
            return;
        };
        network.l_time = self.network_clock.tick();
        let owners = network.entries.shares().map(|(owner, _)| owner.clone());
        let others: Vec<_> = owners.filter(|owner| **owner != self.name).collect();
        for owner in others {
            self.forget_entries_of(&owner, Some(id));
        }
        for mut entry in self
            .own_entries(id)
            .into_iter()
            .filter(|entry| !entry.deleted())
        {
            entry.l_time = self.table_clock.tick();
            entry.reap_at = Some(now + REAP_ENTRY);
            self.replace_entry(id, entry);
        }
        if let Some(network) = self.networks.get_mut(id) {
            network.reap_at = Some(now + REAP_NETWORK);
            network.confirmed_by.clear();
            network.scheduled_syncs.clear();
            network.pulls.clear();
            network.unanswered_digest = None;
            network.broadcasts = Queue::default();
            network.rebroadcasts = Queue::default();
        }
        let event = self.own_network_event(id, Presence::Leave);
        self.broadcast_network_event(&event);
    }

    /// Creates or updates an entry. Does nothing if the entry already has this value or this node is not in the network.
    pub fn set_entry(&mut self, now: Instant, id: &str, table: &str, key: &str, value: Bytes) {
        if !self.check_joined(id, table, key) {
            return;
        }
        let current = self.own_entry(id, table, key);
        if current.is_some_and(|entry| *entry.value == *value) {
            return;
        }
        // Docker 28 treats an update in this table as a delete.
        let change = match current {
            Some(_) if table != OVERLAY_PEER_TABLE => Change::Update,
            _ => Change::Create,
        };
        self.write_entry(now, id, table, key, (*value).into(), change);
    }

    /// Deletes an entry of this node. Entries of other nodes are theirs to delete.
    pub fn delete_entry(&mut self, now: Instant, id: &str, table: &str, key: &str) {
        if !self.check_joined(id, table, key) {
            return;
        }
        let current = self.own_entry(id, table, key);
        if let Some(value) = current.map(|entry| entry.value.clone()) {
            self.write_entry(now, id, table, key, value, Change::Delete);
        }
    }

    fn check_joined(&self, id: &str, table: &str, key: &str) -> bool {
        let joined = self.networks.get(id).is_some_and(Network::is_joined);
        if !joined {
            tracing::warn!(
                network = id,
                table,
                key,
                "ignoring a change to an entry: this node has not joined the network"
            );
        }
        joined
    }

    /// Finds an entry that this node owns and has not deleted.
    pub(super) fn own_entry(&self, id: &str, table: &str, key: &str) -> Option<&Entry> {
        let entries = &self.networks.get(id)?.entries;
        let entry = entries.get(&entry_id(table, key))?;
        (*entry.owner == self.name && !entry.deleted()).then_some(entry)
    }

    fn write_entry(
        &mut self,
        now: Instant,
        id: &str,
        table: &str,
        key: &str,
        value: Box<[u8]>,
        change: Change,
    ) {
        let entry = Entry {
            l_time: self.table_clock.tick(),
            id: entry_id(table, key),
            owner: self.name.as_str().into(),
            value,
            updated: change == Change::Update,
            reap_at: (change == Change::Delete).then(|| now + REAP_ENTRY),
        };
        let event = entry.event(now, id);
        if let Some(network) = self.networks.get_mut(id) {
            network.confirmed_by.remove(&entry.id);
        }
        self.replace_entry(id, entry);
        self.broadcast(&event);
    }
}
