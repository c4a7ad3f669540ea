//! Table entries: storing them and reporting changes to the user.

use std::time::Instant;

use bytes::Bytes;

use super::{
    state::{NetworkDb, Peer, REAP_ENTRY},
    table::Entry,
};
use crate::model::Event;

impl NetworkDb {
    /// Whether the user sees this entry: it is not deleted, and its owner is another node whose entries are visible.
    fn is_visible(&self, entry: &Entry) -> bool {
        !entry.deleted() && self.shows_entries_of(&entry.owner)
    }

    pub(super) fn shows_entries_of(&self, owner: &str) -> bool {
        self.peers.get(owner).is_some_and(Peer::is_active) && !self.hidden.contains_key(owner)
    }

    /// Replaces the entry under a key, and reports the change to the user.
    pub(super) fn replace_entry(&mut self, network: &str, new: Entry) {
        let Some(joined) = self.networks.get_mut(network) else {
            return;
        };
        let (new, old) = joined.entries.insert(new);
        let old = old.filter(|old| self.is_visible(old));
        if !self.is_visible(&new) {
            self.events
                .extend(old.map(|old| event(network, &old, false)));
        } else if old.is_none_or(|old| old.owner != new.owner || old.value != new.value) {
            self.events.push_back(event(network, &new, true));
        }
    }

    /// Reports all entries of an owner as set or deleted, after their visibility has changed.
    pub(super) fn report_entries_of(&mut self, owner: &str, visible: bool) {
        for (id, network) in self.networks.iter().filter(|(_, n)| n.is_joined()) {
            let live = network.entries.of(owner).iter().filter(|e| !e.deleted());
            self.events
                .extend(live.map(|entry| event(id, entry, visible)));
        }
    }

    /// Removes all entries of an owner, in one network or in all.
    pub(super) fn forget_entries_of(&mut self, owner: &str, only: Option<&str>) {
        let visible = self.shows_entries_of(owner);
        for (id, network) in &mut self.networks {
            if only.is_none_or(|only| only == id) {
                network.outbox.remove(owner);
                let share = network.entries.remove_share(owner);
                let live = share.iter().filter(|entry| visible && !entry.deleted());
                self.events
                    .extend(live.map(|entry| event(id, entry, false)));
            }
        }
    }

    /// Removes expired tombstones, networks and peers, and the entries of nodes that failed long ago.
    pub(super) fn reap(&mut self, now: Instant) {
        let is_expired = |name: &&String| {
            let peer = self.peers.get(*name);
            peer.is_some_and(|peer| peer.since + REAP_ENTRY <= now)
        };
        let expired: Vec<String> = self.failed.iter().filter(is_expired).cloned().collect();
        for owner in expired {
            self.forget_entries_of(&owner, None);
        }
        self.networks.retain(|_, network| {
            network.entries.reap(now);
            network.reap_at.is_none_or(|at| at > now)
        });
        self.reap_peers(now);
    }
}

fn event(network: &str, entry: &Entry, is_set: bool) -> Event {
    let (table, key) = entry.table_and_key();
    let (network, owner) = (network.to_owned(), entry.owner.to_string());
    let value = Bytes::copy_from_slice(&entry.value);
    match is_set {
        true => Event::EntrySet {
            network,
            table,
            key,
            owner,
            value,
            time: entry.l_time,
        },
        false => Event::EntryDelete {
            network,
            table,
            key,
            owner,
            value,
        },
    }
}
