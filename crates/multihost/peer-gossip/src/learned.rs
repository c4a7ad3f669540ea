//! Follows the entries that other nodes set and delete.
//!
//! A restarted daemon joins under a new name at the same address. Gossip first deletes all entries of the old name and then sets
//! the same ones for the new name, although the containers never stopped. So entries of a node that has left are kept for a moment
//! ([`GRACE`]), and stay if somebody sets them again.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use gossip::Event;
use smallvec::SmallVec;
use tracing::debug;

use crate::records::NAMES;

/// Time that a node has to return and set its entries again.
const GRACE: Duration = Duration::from_secs(2);
/// Time that the other nodes have to follow this one into a swarm's tunnel or out of it.
const MOVE: Duration = Duration::from_secs(15);

/// An entry's network, endpoint and table.
pub type EntryId = (String, String, String);

/// Endpoints' ids, which usually have 64 bytes, in one block of memory. A string for each id would
/// fragment the heap during a join.
type PackedIds = HashSet<SmallVec<u8, 64>>;

/// Sorts the ids, so that the order of changes does not depend on their hashes.
fn unpack(ids: PackedIds) -> BTreeSet<String> {
    ids.iter()
        .map(|id| String::from_utf8_lossy(id).into_owned())
        .collect()
}

/// Something that changes for this node's networks.
#[derive(Debug, PartialEq)]
pub enum Change {
    /// An entry's value, and the Lamport time at which it was set.
    Set(EntryId, Bytes, u64),
    Delete(EntryId),
    /// These endpoints of a network are known, and there are no others.
    Retain(String, BTreeSet<String>),
    /// Whether there is a node at this address now.
    Node(IpAddr, bool),
}

#[derive(Default)]
pub struct Learned {
    /// The endpoints, by network and table, that this node's networks have been told of, until their network is `synced`.
    entries: BTreeMap<(String, String), PackedIds>,
    synced: BTreeSet<String>,
    /// Addresses of nodes by name.
    nodes: BTreeMap<String, IpAddr>,
    /// Nodes that have left recently.
    left: BTreeMap<String, Instant>,
    /// Deleted entries of such nodes, and when they are deleted here.
    kept: BTreeMap<EntryId, Instant>,
    /// No entry of `kept` is due before this time.
    due: Option<Instant>,
    /// Until when no network counts as synced, and the networks that wait for that time.
    postponed: Option<(Instant, BTreeSet<String>)>,
    changes: VecDeque<Change>,
}

impl Learned {
    /// Keeps the endpoints that this node knew before for a while, even if nobody announces them.
    pub fn wait_for_moving_nodes(&mut self, now: Instant) {
        self.postponed = Some((now + MOVE, BTreeSet::new()));
    }

    pub fn handle_event(&mut self, now: Instant, event: Event) {
        match event {
            Event::NodeJoin { name, addr } => {
                debug!(node = name, %addr, "node joined");
                self.left.remove(&name);
                self.nodes.insert(name, addr);
                self.changes.push_back(Change::Node(addr, true));
            }
            Event::NodeLeave { name, addr } => {
                debug!(node = name, %addr, "node left");
                self.nodes.remove(&name);
                // A restarted daemon may have joined already.
                let present = self.nodes.values().any(|other| *other == addr);
                self.changes.push_back(Change::Node(addr, present));
                self.left.retain(|_, since| *since + GRACE > now);
                self.left.insert(name, now);
            }
            Event::EntrySet {
                network,
                table,
                key,
                value,
                time,
                ..
            } => {
                let id = (network, key, table);
                self.kept.remove(&id);
                if !self.synced.contains(&id.0) {
                    let endpoints = self.entries.entry((id.0.clone(), id.2.clone()));
                    endpoints.or_default().insert(id.1.as_bytes().into());
                }
                self.changes.push_back(Change::Set(id, value, time));
            }
            Event::EntryDelete {
                network,
                table,
                key,
                owner,
                ..
            } => {
                let id = (network, key, table);
                match self.left.get(&owner) {
                    Some(since) if *since + GRACE > now => {
                        self.kept.insert(id, now + GRACE);
                        self.due.get_or_insert(now + GRACE);
                    }
                    _ => self.delete(id),
                }
            }
            // After a restart, this node remembers endpoints that nobody will delete any more.
            Event::Synced { network } => {
                if let Some((_, networks)) = &mut self.postponed {
                    networks.insert(network);
                    return;
                }
                if !self.synced.insert(network.clone()) {
                    return;
                }
                let named = self.entries.remove(&(network.clone(), NAMES.to_owned()));
                let mut endpoints = unpack(named.unwrap_or_default());
                let others = self.entries.extract_if(.., |(n, _), _| *n == network);
                for endpoint in others.flat_map(|(_, ids)| unpack(ids)) {
                    // It has no names any more, and `Retain` would keep the stored ones.
                    if endpoints.insert(endpoint.clone()) {
                        let id = (network.clone(), endpoint, NAMES.to_owned());
                        self.changes.push_back(Change::Delete(id));
                    }
                }
                self.changes.push_back(Change::Retain(network, endpoints));
            }
        }
    }

    fn delete(&mut self, id: EntryId) {
        if let Some(endpoints) = self.entries.get_mut(&(id.0.clone(), id.2.clone())) {
            endpoints.remove(id.1.as_bytes());
        }
        self.changes.push_back(Change::Delete(id));
    }

    pub fn poll_change(&mut self) -> Option<Change> {
        self.changes.pop_front()
    }

    pub fn poll_timeout(&self) -> Option<Instant> {
        let postponed = self.postponed.as_ref().map(|(until, _)| *until);
        self.due.into_iter().chain(postponed).min()
    }

    pub fn handle_timeout(&mut self, now: Instant) {
        if let Some((_, networks)) = self.postponed.take_if(|(until, _)| *until <= now) {
            for network in networks {
                self.handle_event(now, Event::Synced { network });
            }
        }
        let due: Vec<_> = self.kept.extract_if(.., |_, at| *at <= now).collect();
        due.into_iter().for_each(|(id, _)| self.delete(id));
        // Entries that are kept one after the other are deleted in a few batches.
        self.due = self
            .kept
            .values()
            .min()
            .map(|at| (*at).max(now + GRACE / 20));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::PEERS;

    fn set(owner: &str, table: &str) -> Event {
        Event::EntrySet {
            network: "n1".into(),
            table: table.into(),
            key: "ep1".into(),
            owner: owner.into(),
            value: Bytes::new(),
            time: 1,
        }
    }

    fn delete(owner: &str, table: &str) -> Event {
        Event::EntryDelete {
            network: "n1".into(),
            table: table.into(),
            key: "ep1".into(),
            owner: owner.into(),
            value: Bytes::new(),
        }
    }

    fn leave(name: &str) -> Event {
        Event::NodeLeave {
            name: name.into(),
            addr: [192, 0, 2, 1].into(),
        }
    }

    fn id(table: &str) -> EntryId {
        ("n1".into(), "ep1".into(), table.into())
    }

    #[test]
    fn endpoints_stay_until_moving_nodes_have_had_their_time() {
        let now = Instant::now();
        let mut learned = Learned::default();
        learned.wait_for_moving_nodes(now);
        learned.handle_event(
            now,
            Event::Synced {
                network: "n".into(),
            },
        );
        assert_eq!(learned.poll_change(), None);
        assert_eq!(learned.poll_timeout(), Some(now + MOVE));
        learned.handle_timeout(now + MOVE);
        let retain = Change::Retain("n".into(), BTreeSet::new());
        assert_eq!(learned.poll_change(), Some(retain));
        assert_eq!(learned.poll_timeout(), None);
    }

    #[test]
    fn a_restarted_node_keeps_its_entries() {
        let (mut learned, now) = (Learned::default(), Instant::now());
        learned.handle_event(now, set("old", PEERS));
        learned.handle_event(now, leave("old"));
        learned.handle_event(now, delete("old", PEERS));
        learned.handle_event(now + GRACE / 2, set("new", PEERS));
        learned.handle_timeout(now + GRACE * 2);
        assert!(
            !learned.changes.contains(&Change::Delete(id(PEERS))),
            "{:?}",
            learned.changes
        );
        assert_eq!(learned.poll_timeout(), None);
    }

    #[test]
    fn a_restarted_node_is_present() {
        let (mut learned, now) = (Learned::default(), Instant::now());
        let addr = IpAddr::from([192, 0, 2, 1]);
        let join = |name: &str| Event::NodeJoin {
            name: name.into(),
            addr,
        };
        for (event, present) in [
            (join("old"), true),
            (join("new"), true),
            (leave("old"), true),
            (leave("new"), false),
        ] {
            learned.handle_event(now, event);
            assert_eq!(learned.poll_change(), Some(Change::Node(addr, present)));
        }
    }

    #[test]
    fn entries_of_a_node_that_stays_away_are_deleted_after_the_grace_period() {
        let (mut learned, now) = (Learned::default(), Instant::now());
        learned.handle_event(now, set("old", PEERS));
        learned.handle_event(now, leave("old"));
        learned.handle_event(now, delete("old", PEERS));
        assert_eq!(learned.poll_timeout(), Some(now + GRACE));
        learned.handle_timeout(now + GRACE);
        assert_eq!(learned.changes.back(), Some(&Change::Delete(id(PEERS))));
    }

    #[test]
    fn entries_that_a_present_node_deletes_are_deleted_at_once() {
        let (mut learned, now) = (Learned::default(), Instant::now());
        learned.handle_event(now, set("a", PEERS));
        learned.handle_event(now, delete("a", PEERS));
        assert_eq!(learned.changes.back(), Some(&Change::Delete(id(PEERS))));
    }

    #[test]
    fn stored_names_go_if_only_the_peer_is_left() {
        let mut learned = Learned::default();
        let network = "n1".into();
        for event in [set("a", PEERS), Event::Synced { network }] {
            learned.handle_event(Instant::now(), event);
        }
        assert!(learned.changes.contains(&Change::Delete(id(NAMES))));
    }

    #[test]
    fn an_endpoint_is_known_until_its_last_entry_is_deleted() {
        let known = |events: Vec<Event>| {
            let (mut learned, now) = (Learned::default(), Instant::now());
            for event in events {
                learned.handle_event(now, event);
            }
            learned.handle_event(
                now,
                Event::Synced {
                    network: "n1".into(),
                },
            );
            match learned.changes.pop_back() {
                Some(Change::Retain(_, endpoints)) => endpoints.len(),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(
            known(vec![set("a", PEERS), set("a", NAMES), delete("a", NAMES)]),
            1
        );
        assert_eq!(known(vec![set("a", PEERS), delete("a", PEERS)]), 0);
    }
}
