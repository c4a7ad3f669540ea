//! The entries about data in a node's record. `placement::index` has the others.
//!
//! | key | value |
//! |---|---|
//! | `data/volume/NAME`, `data/folder/PATH` | the time of the last change, and each `SERVICE.SLOT` that writes there; `-SERVICE.SLOT` has left |
//! | `data/service/NAME` | the same, for a service that stays on its node without writing to either |
//! | `host`, `engine` | the node's name and its engine's id, by which it is known when it has joined again |

use std::collections::BTreeSet;
use std::fmt;
use std::time::UNIX_EPOCH;

use raft_store::{Error, Kind, State};
use swarm_wire::pb;

use crate::labels::ENGINE_ID;
use crate::pass::Pass;
use crate::records::{self, Entries};

pub(super) const DATA: &str = "data/";
pub(super) const VOLUME: &str = "volume/";
pub(super) const FOLDER: &str = "folder/";
const SERVICE: &str = "service/";
const HOST: &str = "host";
const ENGINE: &str = "engine";
/// How many copies a node's record keeps that no present service uses.
const MAX_UNUSED: usize = 1000;
/// With the index, the record has to fit into one entry of the Raft log, also in Consul.
const MAX_UNUSED_BYTES: usize = 160 << 10;

/// A replica. All tasks of a job have the slot 0.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct User {
    pub service: String,
    pub slot: u64,
}

impl User {
    pub fn is_job(&self) -> bool {
        self.slot == 0
    }

    /// The place of a task that writes to no other one.
    pub fn own_place(&self) -> String {
        format!("{SERVICE}{}", self.service)
    }

    pub fn service<'a>(&self, state: &'a State) -> Option<&'a pb::Service> {
        let id = state.id_of(Kind::Service, &self.service)?;
        Some(state.services.get(id)?)
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.service, self.slot)
    }
}

/// A volume or folder on one node. One without any users was found there.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct DataCopy {
    /// In seconds since 1970.
    changed: u64,
    pub users: BTreeSet<User>,
    /// Those that have gone on without it.
    pub left: BTreeSet<User>,
}

impl DataCopy {
    pub fn parse(text: &str) -> Self {
        let mut words = text.split(' ');
        let mut copy = Self {
            changed: words.next().and_then(|word| word.parse().ok()).unwrap_or(0),
            ..Self::default()
        };
        for (name, slot) in words.filter_map(|word| word.rsplit_once('.')) {
            let (set, service) = match name.strip_prefix('-') {
                Some(service) => (&mut copy.left, service),
                None => (&mut copy.users, name),
            };
            let service = service.to_owned();
            set.extend(slot.parse().map(|slot| User { service, slot }));
        }
        copy
    }

    pub fn has_service(&self) -> bool {
        self.users.iter().any(|user| !user.is_job())
    }

    pub fn is_abandoned(&self) -> bool {
        self.users.is_empty() && !self.left.is_empty()
    }
}

impl fmt::Display for DataCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.changed)?;
        self.users
            .iter()
            .try_for_each(|user| write!(f, " {user}"))?;
        self.left.iter().try_for_each(|user| write!(f, " -{user}"))
    }
}

/// Lists each node's id with its record. It includes removed nodes that had data.
pub(super) fn all(state: &State) -> impl Iterator<Item = (&str, &Entries)> {
    records::with_prefix(state, records::NODE)
}

/// Lists the places in a record.
pub(super) fn places(entries: &Entries) -> impl Iterator<Item = (&str, DataCopy)> {
    let entries = entries.range(DATA.to_owned()..);
    entries.map_while(|(key, text)| Some((key.strip_prefix(DATA)?, DataCopy::parse(text))))
}

pub(super) fn copies<'a>(state: &'a State, place: &str) -> Vec<(&'a str, DataCopy)> {
    let key = format!("{DATA}{place}");
    all(state)
        .filter_map(|(node, entries)| Some((node, DataCopy::parse(entries.get(&key)?))))
        .collect()
}

/// Returns the nearest folder at or above `place` in which a service keeps data, or else `place`.
pub(super) fn enclosing<'a>(state: &State, place: &'a str) -> &'a str {
    let parent = |place: &&'a str| Some(place.rsplit_once('/')?.0);
    std::iter::successors(Some(place), parent)
        .take_while(|place| place.starts_with(FOLDER))
        .find(|place| {
            copies(state, place)
                .iter()
                .any(|(_, copy)| copy.has_service())
        })
        .unwrap_or(place)
}

/// Lists the node and the place of each copy that a service uses or has left, and maybe some others.
pub(super) fn of_service<'a>(state: &'a State, service: &str) -> Vec<(&'a str, &'a str, DataCopy)> {
    let mut copies = Vec::new();
    for (node, entries) in all(state) {
        let entries = entries.range(DATA.to_owned()..);
        let entries = entries.map_while(|(key, text)| Some((key.strip_prefix(DATA)?, text)));
        let named = entries.filter(|(_, text)| text.contains(service));
        copies.extend(named.map(|(place, text)| (node, place, DataCopy::parse(text))));
    }
    copies
}

pub(super) fn copy(state: &State, node: &str, place: &str) -> Option<DataCopy> {
    let entries = records::read(state, &records::of_node(node))?;
    Some(DataCopy::parse(entries.get(&format!("{DATA}{place}"))?))
}

/// Changes a copy, or adds it.
pub(super) fn change(
    pass: &mut Pass,
    node: &str,
    place: &str,
    f: impl FnOnce(&mut DataCopy),
) -> Result<(), Error> {
    let state = pass.state();
    let before = copy(state, node, place);
    let mut after = before.clone().unwrap_or_default();
    f(&mut after);
    if before.as_ref() == Some(&after) {
        return Ok(());
    }
    after.changed = pass
        .now
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    let name = records::of_node(node);
    let unlisted = || Entries::from([(records::INCOMPLETE.into(), "all".into())]);
    let mut entries = records::read(state, &name).map_or_else(unlisted, Clone::clone);
    let key = format!("{DATA}{place}");
    if place.starts_with(SERVICE) && after.users.is_empty() {
        entries.remove(&key);
    } else {
        entries.insert(key, after.to_string());
    }
    forget_oldest(state, &mut entries);
    if let Some(node) = state.nodes.get(node) {
        identify(&mut entries, node);
    }
    records::write(pass, &name, entries)
}

pub(super) fn forget(pass: &mut Pass, node: &str, place: &str) -> Result<(), Error> {
    let name = records::of_node(node);
    let Some(mut entries) = records::read(pass.state(), &name).cloned() else {
        return Ok(());
    };
    entries.remove(&format!("{DATA}{place}"));
    records::write(pass, &name, entries)
}

fn forget_oldest(state: &State, entries: &mut Entries) {
    let unused = places(entries)
        .filter(|(_, copy)| copy.users.iter().all(|user| user.service(state).is_none()));
    let mut unused = Vec::from_iter(unused.map(|(place, copy)| (copy.changed, place.to_owned())));
    unused.sort();
    let mut bytes = 0;
    for (age, (_, place)) in unused.iter().rev().enumerate() {
        let key = format!("{DATA}{place}");
        bytes += key.len() + entries.get(&key).map_or(0, String::len);
        if age >= MAX_UNUSED || bytes > MAX_UNUSED_BYTES {
            entries.remove(&key);
        }
    }
}

pub(super) fn identify(entries: &mut Entries, node: &pb::Node) {
    if let Some(description) = &node.description {
        entries.insert(HOST.into(), description.hostname.clone());
        entries.extend(ENGINE_ID.get(description).map(|id| (ENGINE.into(), id)));
    }
}

/// A clone has its original's engine id, and a reinstalled host has its name. So both have to match.
pub(super) fn is_same_host(entries: &Entries, node: &pb::Node) -> bool {
    node.description.as_ref().is_some_and(|description| {
        let engine = ENGINE_ID.get(description);
        entries.get(HOST) == Some(&description.hostname)
            && engine.is_some()
            && entries.get(ENGINE) == engine.as_ref()
    })
}

/// Also knows the names of removed nodes that had data.
pub fn node_name<'a>(state: &'a State, id: &'a str) -> &'a str {
    let node = state.nodes.get(id);
    let own = node.and_then(|node| Some(&node.description.as_ref()?.hostname));
    let recorded = || records::read(state, &records::of_node(id))?.get(HOST);
    own.or_else(recorded).map_or(id, String::as_str)
}

/// Records that a user's data is on `node` now, and no longer anywhere else.
pub(super) fn claim(
    pass: &mut Pass,
    user: &User,
    places: &[String],
    node: &str,
) -> Result<(), Error> {
    let state = pass.state().clone();
    let own_place = user.own_place();
    for place in places.iter().chain([&own_place]) {
        let is_claimed = places.contains(place);
        for (other, copy) in copies(&state, place) {
            if copy.users.contains(user) && (other != node || !is_claimed) {
                change(pass, other, place, |copy| {
                    copy.users.remove(user);
                    // A job follows the services, wherever it has run before.
                    copy.left.extend((!user.is_job()).then(|| user.clone()));
                })?;
            }
        }
    }
    for place in places {
        change(pass, node, place, |copy| {
            // It takes the place of its former names.
            let is_replaced =
                |other: &User| other.slot == user.slot && other.service(&state).is_none();
            copy.users.retain(|other| !is_replaced(other));
            copy.left
                .retain(|other| other != user && !is_replaced(other));
            copy.users.insert(user.clone());
        })?;
    }
    Ok(())
}

/// Records that a user goes on without these places of `node`. So do its former names.
pub(super) fn leave(
    pass: &mut Pass,
    user: &User,
    places: &[String],
    node: &str,
) -> Result<(), Error> {
    let state = pass.state().clone();
    for place in places.iter().chain([&user.own_place()]) {
        if copy(&state, node, place).is_some() {
            change(pass, node, place, |copy| {
                copy.users.retain(|other| {
                    other != user && (other.slot != user.slot || other.service(&state).is_some())
                });
                copy.left.insert(user.clone());
            })?;
        }
    }
    Ok(())
}
