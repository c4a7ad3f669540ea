//! Table entries: storing them and reporting changes to the user.

use std::time::Instant;

use super::state::{Entry, NetworkDb, REAP_ENTRY};
use crate::model::Event;

impl NetworkDb {
    /// Whether the user sees this entry: it is not deleted, and its owner is another node whose entries are visible.
    pub(super) fn is_visible(&self, entry: &Entry) -> bool {
        let owner = self.peers.get(&entry.owner);
        !entry.deleted() && owner.is_some_and(|peer| peer.entries_visible())
    }

    /// Replaces the entry under a key, or removes it if `new` is `None`, and reports the change to the user.
    pub(super) fn replace_entry(
        &mut self,
        network: &str,
        table: &str,
        key: &str,
        new: Option<Entry>,
    ) {
        let visible = |entry: &Option<Entry>| entry.as_ref().is_some_and(|e| self.is_visible(e));
        let new_visible = visible(&new);
        let id = (table.to_owned(), key.to_owned());
        let Some(entries) = self.networks.get(network).map(|n| &n.entries) else {
            return;
        };
        let old = entries.get(&id).cloned();
        let old_visible = visible(&old);
        if new_visible {
            let same = |old: &Entry, new: &Entry| old.owner == new.owner && old.value == new.value;
            if let Some(new) = &new
                && !(old_visible && old.as_ref().is_some_and(|old| same(old, new)))
            {
                self.events.push_back(set_event(network, &id, new));
            }
        } else if let Some(old) = old.filter(|_| old_visible) {
            self.events.push_back(delete_event(network, &id, &old));
        }
        if let Some(network) = self.networks.get_mut(network) {
            match new {
                Some(new) => network.entries.insert(id, new),
                None => network.entries.remove(&id),
            };
        }
    }

    /// Reports all entries of an owner as set or deleted, after their visibility has changed.
    pub(super) fn report_entries_of(&mut self, owner: &str, visible: bool) {
        for (name, network) in self.networks.iter().filter(|(_, n)| n.is_joined()) {
            for (id, entry) in network
                .entries
                .iter()
                .filter(|(_, e)| e.owner == owner && !e.deleted())
            {
                self.events.push_back(if visible {
                    set_event(name, id, entry)
                } else {
                    delete_event(name, id, entry)
                });
            }
        }
    }

    /// Removes all entries of an owner, in one network or in all.
    pub(super) fn forget_entries_of(&mut self, owner: &str, only: Option<&str>) {
        let mut gone = Vec::new();
        for (name, network) in &self.networks {
            if only.is_none_or(|only| only == name) {
                let owned = network.entries.iter().filter(|(_, e)| e.owner == owner);
                gone.extend(
                    owned.map(|((table, key), _)| (name.clone(), table.clone(), key.clone())),
                );
            }
        }
        for (network, table, key) in gone {
            self.replace_entry(&network, &table, &key, None);
        }
    }

    /// Removes expired tombstones, networks and peers, and the entries of nodes that failed long ago.
    pub(super) fn reap(&mut self, now: Instant) {
        let owner_expired = |owner: &String| {
            let failed = self.peers.get(owner).and_then(|peer| peer.failed_since());
            failed.is_some_and(|since| since + REAP_ENTRY <= now)
        };
        for network in self.networks.values_mut() {
            network.entries.retain(|_, entry| {
                entry.reap_at.is_none_or(|at| at > now) && !owner_expired(&entry.owner)
            });
        }
        self.networks
            .retain(|_, network| network.reap_at.is_none_or(|at| at > now));
        self.reap_peers(now);
    }
}

fn set_event(network: &str, (table, key): &(String, String), entry: &Entry) -> Event {
    Event::EntrySet {
        network: network.to_owned(),
        table: table.clone(),
        key: key.clone(),
        owner: entry.owner.clone(),
        value: entry.value.clone(),
        time: entry.l_time,
    }
}

fn delete_event(network: &str, (table, key): &(String, String), entry: &Entry) -> Event {
    Event::EntryDelete {
        network: network.to_owned(),
        table: table.clone(),
        key: key.clone(),
        owner: entry.owner.clone(),
        value: entry.value.clone(),
    }
}
