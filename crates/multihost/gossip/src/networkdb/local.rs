//! Changes made by this node: joining and leaving networks, setting and deleting entries.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::state::{Entry, Network, NetworkDb, REAP_ENTRY, REAP_NETWORK};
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
        // Sync at once, again when events that were on their way have arrived, and once more in case a sync was lost.
        network.scheduled_syncs =
            BTreeSet::from([0, 1000, 3000].map(|ms| now + Duration::from_millis(ms)));
        let event = self.own_network_event(id, Presence::Join);
        self.broadcast_network_event(&event);
        // Repeat the deletes of the last time that this node left the network: others may have missed them.
        let entries = self
            .networks
            .get(id)
            .map(|n| n.entries.clone())
            .unwrap_or_default();
        for ((table, key), entry) in entries {
            if entry.owner == self.name {
                self.broadcast(&entry.event(now, id, &table, &key, Change::Delete));
            }
        }
    }

    pub fn leave_network(&mut self, now: Instant, id: &str) {
        let Some(network) = self.networks.get_mut(id).filter(|n| n.is_joined()) else {
            return;
        };
        network.l_time = self.network_clock.tick();
        let entries = network.entries.clone();
        for ((table, key), mut entry) in entries {
            if entry.owner != self.name {
                self.replace_entry(id, &table, &key, None);
            } else if !entry.deleted() {
                entry.l_time = self.table_clock.tick();
                entry.reap_at = Some(now + REAP_ENTRY);
                self.replace_entry(id, &table, &key, Some(entry));
            }
        }
        if let Some(network) = self.networks.get_mut(id) {
            network.reap_at = Some(now + REAP_NETWORK);
            network.confirmed_by.clear();
            network.scheduled_syncs.clear();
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
        if current.is_some_and(|entry| entry.value == value) {
            return;
        }
        // Docker 28 treats an update in this table as a delete.
        let change = match current {
            Some(_) if table != OVERLAY_PEER_TABLE => Change::Update,
            _ => Change::Create,
        };
        self.write_entry(now, id, table, key, value, change);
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
        let entry = entries.get(&(table.to_owned(), key.to_owned()))?;
        (entry.owner == self.name && !entry.deleted()).then_some(entry)
    }

    fn write_entry(
        &mut self,
        now: Instant,
        id: &str,
        table: &str,
        key: &str,
        value: Bytes,
        change: Change,
    ) {
        let entry = Entry {
            l_time: self.table_clock.tick(),
            owner: self.name.clone(),
            value,
            reap_at: (change == Change::Delete).then(|| now + REAP_ENTRY),
        };
        let event = entry.event(now, id, table, key, change);
        self.replace_entry(id, table, key, Some(entry));
        if let Some(network) = self.networks.get_mut(id) {
            network
                .confirmed_by
                .remove(&(table.to_owned(), key.to_owned()));
        }
        self.broadcast(&event);
    }
}
