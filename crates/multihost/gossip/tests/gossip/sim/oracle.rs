//! The test oracle: knows which entries exist, and checks every event that an agent reports to its user.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use bytes::Bytes;
use gossip::Event;

/// How long after its deletion an entry may still be reported as set, if there is no partition.
const MAX_DELAY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Oracle {
    /// All entries ever written: owner, network and key by value. Values are unique.
    written: BTreeMap<Bytes, (String, String, String)>,
    /// The entries that exist now: owner and value by network and key.
    pub entries: BTreeMap<(String, String), (String, Bytes)>,
    deleted: BTreeMap<Bytes, Instant>,
    alive: BTreeSet<String>,
    /// The newest serial number that was reported, by user, network and key.
    seen: BTreeMap<(String, String, String), u64>,
    serial: u64,
    /// Until this time, deleted entries may be reported: there is a partition, or it has just ended.
    pub stale_allowed_until: Option<Instant>,
}

fn serial(value: &Bytes) -> u64 {
    let text = String::from_utf8_lossy(value);
    text.split(' ')
        .next()
        .and_then(|s| s.parse().ok())
        .expect("a serial number")
}

impl Oracle {
    pub fn add_node(&mut self, name: &str) {
        self.alive.insert(name.to_owned());
    }

    /// Removes a node that left or crashed, with its entries.
    pub fn remove_node(&mut self, name: &str) {
        self.alive.remove(name);
        self.entries.retain(|_, (owner, _)| owner != name);
    }

    pub fn write(&mut self, owner: &str, network: &str, key: &str, ip: &str) -> Bytes {
        self.serial += 1;
        let value = Bytes::from(format!("{} {ip}", self.serial));
        let entry = (owner.to_owned(), network.to_owned(), key.to_owned());
        self.written.insert(value.clone(), entry);
        self.entries
            .insert((network.into(), key.into()), (owner.into(), value.clone()));
        value
    }

    pub fn delete(&mut self, now: Instant, network: &str, key: &str) {
        if let Some((_, value)) = self.entries.remove(&(network.into(), key.into())) {
            self.deleted.insert(value, now);
        }
    }

    /// Deletes a node's entries in a network that it leaves.
    pub fn leave_network(&mut self, now: Instant, owner: &str, network: &str) {
        let owned = self
            .entries
            .iter()
            .filter(|((at, _), (by, _))| at == network && by == owner);
        let keys: Vec<String> = owned.map(|((_, key), _)| key.clone()).collect();
        for key in keys {
            self.delete(now, network, &key);
        }
    }

    /// Checks what must hold for every event.
    pub fn check(&mut self, now: Instant, user: &str, event: &Event) {
        let Event::EntrySet {
            network,
            key,
            owner,
            value,
            ..
        } = event
        else {
            return;
        };
        let entry = (owner.clone(), network.clone(), key.clone());
        assert_eq!(
            self.written.get(value),
            Some(&entry),
            "an entry was reported that nobody wrote"
        );
        assert_ne!(owner, user, "an agent reported its own entry");

        let seen = self
            .seen
            .entry((user.into(), network.clone(), key.clone()))
            .or_default();
        assert!(
            *seen <= serial(value),
            "{user} was told an older value of {key} after a newer one"
        );
        *seen = serial(value);

        let stale_allowed = self.stale_allowed_until.is_some_and(|until| now <= until);
        if let Some(deleted) = self.deleted.get(value)
            && !stale_allowed
        {
            assert!(
                now <= *deleted + MAX_DELAY,
                "{key} was reported although it was deleted {:?} ago",
                now - *deleted
            );
        }
    }

    /// Returns the entries that the user of a node should know.
    pub fn expected_view(
        &self,
        user: &str,
        networks: &[String],
    ) -> BTreeMap<(String, String), (String, Bytes)> {
        let entries = self.entries.iter();
        entries
            .filter(|((network, _), (owner, _))| networks.contains(network) && owner != user)
            .map(|(key, entry)| (key.clone(), entry.clone()))
            .collect()
    }
}
