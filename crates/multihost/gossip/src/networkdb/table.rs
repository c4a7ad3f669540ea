//! The entries of a network: found by table and key, and grouped by owner in the order of their Lamport times.

use std::{
    borrow::Borrow,
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet, HashSet},
    hash::{Hash, Hasher},
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;

use crate::wire::{
    networkdb::{Change, TableEvent},
    sync::hash,
};

/// One row of a table, or the tombstone of a deleted one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub l_time: u64,
    /// See [`entry_id`].
    pub id: Box<str>,
    pub owner: Arc<str>,
    pub value: Box<[u8]>,
    /// Whether it was announced as an update. Docker's nodes act on the difference.
    pub updated: bool,
    /// Set for a tombstone: when to forget it.
    pub reap_at: Option<Instant>,
}

/// Joins the name of a table, which has no slash, and a key.
pub fn entry_id(table: &str, key: &str) -> Box<str> {
    [table, "/", key].concat().into()
}

impl Entry {
    pub fn deleted(&self) -> bool {
        self.reap_at.is_some()
    }

    pub fn table_and_key(&self) -> (String, String) {
        let (table, key) = self.id.split_once('/').unwrap_or_default();
        (table.to_owned(), key.to_owned())
    }

    /// Compares Lamport times, and owner names if the times are equal.
    pub fn is_newer_than(&self, other: &Entry) -> bool {
        (self.l_time, &self.owner).cmp(&(other.l_time, &other.owner)) == Ordering::Greater
    }

    /// The event that announces it.
    pub fn event(&self, now: Instant, network: &str) -> TableEvent {
        let (table_name, key) = self.table_and_key();
        let (change, residual) = match self.reap_at {
            Some(at) => (
                Change::Delete,
                at.saturating_duration_since(now).as_secs().max(1),
            ),
            None if self.updated => (Change::Update, 0),
            None => (Change::Create, 0),
        };
        TableEvent {
            r#type: change.into(),
            l_time: self.l_time,
            node_name: self.owner.to_string(),
            network_id: network.to_owned(),
            table_name,
            key,
            value: Bytes::copy_from_slice(&self.value),
            residual_reap_time: residual as i32,
        }
    }

    /// Tombstones do not count: each node forgets them at another time.
    fn digest(&self) -> u64 {
        if self.deleted() {
            0
        } else {
            hash(&self.id, self.l_time)
        }
    }
}

/// The entries of one owner.
#[derive(Debug, Default)]
pub struct Share {
    entries: BTreeSet<Arc<Entry>>,
    digest: u64,
    newest: u64,
    /// No tombstone expires before this time.
    next_reap: Option<Instant>,
}

static NO_ENTRIES: Share = Share {
    entries: BTreeSet::new(),
    digest: 0,
    newest: 0,
    next_reap: None,
};

impl Share {
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The highest Lamport time that any of them has had.
    pub fn newest(&self) -> u64 {
        self.newest
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.entries.iter()
    }

    /// Those with a higher Lamport time, the oldest first.
    pub fn after(&self, l_time: u64) -> impl Iterator<Item = &Arc<Entry>> {
        let first = Entry {
            l_time: l_time.saturating_add(1),
            id: Box::default(),
            owner: Arc::default(),
            value: Box::default(),
            updated: false,
            reap_at: None,
        };
        self.entries.range::<Entry, _>(first..)
    }
}

#[derive(Debug)]
struct ById(Arc<Entry>);

impl Borrow<str> for ById {
    fn borrow(&self) -> &str {
        &self.0.id
    }
}

impl Hash for ById {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.id.hash(state);
    }
}

impl PartialEq for ById {
    fn eq(&self, other: &Self) -> bool {
        self.0.id == other.0.id
    }
}

impl Eq for ById {}

#[derive(Debug, Default)]
pub struct Entries {
    /// Never iterated: its order is random.
    by_id: HashSet<ById>,
    shares: BTreeMap<Arc<str>, Share>,
}

impl Entries {
    pub fn get(&self, id: &str) -> Option<&Arc<Entry>> {
        self.by_id.get(id).map(|found| &found.0)
    }

    pub fn of(&self, owner: &str) -> &Share {
        self.shares.get(owner).unwrap_or(&NO_ENTRIES)
    }

    pub fn shares(&self) -> impl Iterator<Item = (&Arc<str>, &Share)> {
        self.shares.iter()
    }

    /// Adds an entry, and returns it with the one that it replaces.
    pub fn insert(&mut self, mut entry: Entry) -> (Arc<Entry>, Option<Arc<Entry>>) {
        let old = self.remove(&entry.id);
        if let Some((owner, _)) = self.shares.get_key_value(&entry.owner) {
            entry.owner = owner.clone();
        }
        let entry = Arc::new(entry);
        let share = self.shares.entry(entry.owner.clone()).or_default();
        share.digest ^= entry.digest();
        share.newest = share.newest.max(entry.l_time);
        share.next_reap = share.next_reap.into_iter().chain(entry.reap_at).min();
        share.entries.insert(entry.clone());
        self.by_id.insert(ById(entry.clone()));
        (entry, old)
    }

    fn remove(&mut self, id: &str) -> Option<Arc<Entry>> {
        let ById(old) = self.by_id.take(id)?;
        let share = self.shares.get_mut(&old.owner)?;
        share.digest ^= old.digest();
        share.entries.remove(&old);
        Some(old)
    }

    /// Notes that an owner's entries are as they were at this Lamport time, whichever tombstones are missing here.
    pub fn set_newest(&mut self, owner: &str, l_time: u64) {
        let share = self.shares.entry(owner.into()).or_default();
        share.newest = share.newest.max(l_time);
    }

    /// Removes and returns the entries of an owner.
    pub fn remove_share(&mut self, owner: &str) -> Share {
        let share = self.shares.remove(owner).unwrap_or_default();
        for entry in &share.entries {
            self.by_id.remove(&*entry.id);
        }
        share
    }

    /// Removes expired tombstones.
    pub fn reap(&mut self, now: Instant) {
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        for share in self.shares.values_mut().filter(|s| is_due(s.next_reap)) {
            for entry in share.entries.extract_if(.., |e| is_due(e.reap_at)) {
                self.by_id.remove(&*entry.id);
            }
            share.next_reap = share.entries.iter().filter_map(|e| e.reap_at).min();
        }
    }
}
