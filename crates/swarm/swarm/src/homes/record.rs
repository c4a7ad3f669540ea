//! The entries about data in a node's record. `placement::index` has the others.
//!
//! | key | value |
//! |---|---|
//! | `data/volume/NAME`, `data/folder/PATH` | the generation, a word for the [`Kind`], and each `SERVICE.SLOT` that writes there; `-SERVICE.SLOT` has left |
//! | `host`, `engine` | the node's name and its engine's id, by which it is known when it has joined again |

use std::collections::BTreeSet;
use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use raft_store::{Error, State, Tx};
use swarm_wire::pb;

use super::places::{Place, task_of, written};
use super::spec::width;
use crate::ext::TaskExt as _;
use crate::labels::ENGINE_ID;
use crate::pass::Pass;
use crate::records::{self, Entries};

pub(super) const DATA: &str = "data/";
const VOLUME: &str = "data/volume/";
const FOLDER: &str = "data/folder/";
pub(super) const HOST: &str = "host";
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
    pub fn of(task: &pb::Task) -> Self {
        let (service, slot) = task.named_slot();
        Self {
            service: service.to_owned(),
            slot: if task.job_iteration.is_some() {
                0
            } else {
                slot
            },
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (service, slot) = text.rsplit_once('.')?;
        Some(Self {
            service: service.to_owned(),
            slot: slot.parse().ok()?,
        })
    }

    pub fn is_job(&self) -> bool {
        self.slot == 0
    }

    pub fn service<'a>(&self, state: &'a State) -> Option<&'a pb::Service> {
        let id = state.id_of(raft_store::Kind::Service, &self.service)?;
        Some(state.services.get(id)?)
    }

    /// Whether it is a replica that still exists. The first one outlasts a scaling to 0.
    pub fn is_present(&self, state: &State) -> bool {
        if self.is_job() {
            return false;
        }
        let Some(service) = self.service(state) else {
            return false;
        };
        let width = service.spec.as_ref().and_then(width);
        width.is_some_and(|width| self.slot <= width.max(1))
            || state
                .service_tasks(&service.id)
                .any(|task| task.slot == self.slot && task.desired_state() != pb::TaskState::Remove)
    }

    /// Whether it is present, and its service still writes to the place.
    pub fn writes(&self, state: &State, place: &Place) -> bool {
        let mounts_it = |service| written(&task_of(service, self.slot)).contains(place);
        self.is_present(state) && self.service(state).is_some_and(mounts_it)
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.service, self.slot)
    }
}

/// Returns the name under which a task is recorded.
pub fn writer(task: &pb::Task) -> String {
    User::of(task).to_string()
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Kind {
    /// Its node has said nothing about it.
    #[default]
    Assumed,
    /// No task is known to have started on it.
    New,
    /// A deploy has found it, and no task has written to it.
    Found,
    /// Its node has said that it keeps the data.
    Local,
    /// Its node has said that the data is elsewhere.
    Share,
    /// A move has left it behind, or has not finished it.
    Moved,
}

const KINDS: [(Kind, &str); 5] = [
    (Kind::Found, "found"),
    (Kind::New, "new"),
    (Kind::Local, "local"),
    (Kind::Share, "share"),
    (Kind::Moved, "moved"),
];

/// A volume or folder on one node. One without any users was found there.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct DataCopy {
    /// When it last got a user, in seconds since 1970. Each change of node raises it.
    pub generation: u64,
    pub kind: Kind,
    pub users: BTreeSet<User>,
    /// The users that have gone on without it.
    pub left: BTreeSet<User>,
}

impl DataCopy {
    fn parse(text: &str) -> Self {
        let mut words = text.split(' ');
        let mut copy = Self {
            generation: words.next().and_then(|word| word.parse().ok()).unwrap_or(0),
            ..Self::default()
        };
        for word in words {
            if let Some((kind, _)) = KINDS.iter().find(|(_, name)| *name == word) {
                copy.kind = *kind;
            } else if let Some(user) = word.strip_prefix('-') {
                copy.left.extend(User::parse(user));
            } else {
                copy.users.extend(User::parse(word));
            }
        }
        copy
    }

    pub fn has_service(&self) -> bool {
        self.users.iter().any(|user| !user.is_job())
    }

    pub fn is_abandoned(&self) -> bool {
        let is_left = !self.left.is_empty() && self.kind != Kind::Found;
        self.users.is_empty() && (is_left || self.kind == Kind::Moved)
    }

    /// Takes users off it, for good.
    pub fn dismiss(&mut self, is_leaving: impl FnMut(&User) -> bool) {
        self.left.extend(self.users.extract_if(.., is_leaving));
    }
}

impl fmt::Display for DataCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.generation)?;
        if let Some((_, name)) = KINDS.iter().find(|(kind, _)| *kind == self.kind) {
            write!(f, " {name}")?;
        }
        self.users
            .iter()
            .try_for_each(|user| write!(f, " {user}"))?;
        self.left.iter().try_for_each(|user| write!(f, " -{user}"))
    }
}

fn key(place: &Place) -> String {
    let prefix = if place.is_folder() { FOLDER } else { VOLUME };
    format!("{prefix}{place}")
}

/// Lists each node's id with its record. It includes removed nodes that had data.
pub(super) fn all(state: &State) -> impl Iterator<Item = (&str, &Entries)> {
    records::with_prefix(state, records::NODE)
}

/// Lists the places in a record, each with the text of its copy.
pub(super) fn texts(entries: &Entries) -> impl Iterator<Item = (&str, &String)> {
    let entries = entries.range(DATA.to_owned()..);
    let entries = entries.take_while(|(key, _)| key.starts_with(DATA));
    entries.filter_map(|(key, text)| {
        Some((key.strip_prefix(VOLUME).or(key.strip_prefix(FOLDER))?, text))
    })
}

pub(super) fn places(entries: &Entries) -> impl Iterator<Item = (Place, DataCopy)> {
    texts(entries).map(|(name, text)| (Place::new(name), DataCopy::parse(text)))
}

pub(super) fn copies<'a>(state: &'a State, place: &Place) -> Vec<(&'a str, DataCopy)> {
    let key = key(place);
    all(state)
        .filter_map(|(node, entries)| Some((node, DataCopy::parse(entries.get(&key)?))))
        .collect()
}

/// Lists the recorded folders and files that lie in a folder.
pub(super) fn places_in(state: &State, folder: &Place) -> BTreeSet<Place> {
    let prefix = key(folder) + "/";
    let mut found = BTreeSet::new();
    for (_, entries) in all(state) {
        let keys = entries.range(prefix.clone()..).map(|(key, _)| key);
        let inner = keys.take_while(|key| key.starts_with(&prefix));
        found.extend(inner.filter_map(|key| key.strip_prefix(FOLDER).map(Place::new)));
    }
    found
}

/// Lists the node, the place and the slot of each claim of a service.
pub(super) fn claims_of<'a>(state: &'a State, service: &str) -> Vec<(&'a str, Place, u64)> {
    let mut claims = Vec::new();
    for (node, entries) in all(state) {
        for (name, text) in texts(entries).filter(|(_, text)| text.contains(service)) {
            let users = DataCopy::parse(text).users.into_iter();
            let own = users.filter(|user| user.service == service);
            claims.extend(own.map(|user| (node, Place::new(name), user.slot)));
        }
    }
    claims
}

pub(super) fn copy(state: &State, node: &str, place: &Place) -> Option<DataCopy> {
    let entries = records::read(state, &records::of_node(node))?;
    Some(DataCopy::parse(entries.get(&key(place))?))
}

pub(super) fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

/// Returns a generation above all recorded ones. It is at least the time, and so also above those that a restored backup lacks.
pub(super) fn next_generation(pass: &Pass, place: &Place) -> u64 {
    let copies = copies(pass.state(), place).into_iter();
    let next = copies.map(|(_, copy)| copy.generation.saturating_add(1));
    next.fold(seconds(pass.now), u64::max)
}

/// Changes a copy, or adds it.
pub(super) fn change(
    pass: &mut Pass,
    node: &str,
    place: &Place,
    f: impl FnOnce(&mut DataCopy),
) -> Result<(), Error> {
    let state = pass.state();
    let before = copy(state, node, place);
    let mut after = before.clone().unwrap_or_else(|| DataCopy {
        generation: seconds(pass.now),
        ..DataCopy::default()
    });
    f(&mut after);
    if before.as_ref() == Some(&after) {
        return Ok(());
    }
    let name = records::of_node(node);
    let unlisted = || Entries::from([(records::INCOMPLETE.into(), "all".into())]);
    let mut entries = records::read(state, &name).map_or_else(unlisted, Clone::clone);
    if before.is_none() {
        forget_oldest(state, &mut entries);
    }
    entries.insert(key(place), after.to_string());
    if let Some(node) = state.nodes.get(node) {
        identify(&mut entries, node);
    }
    records::write(pass, &name, entries)
}

pub(super) fn forget(pass: &mut Pass, node: &str, place: &Place) -> Result<(), Error> {
    let name = records::of_node(node);
    let Some(mut entries) = records::read(pass.state(), &name).cloned() else {
        return Ok(());
    };
    entries.remove(&key(place));
    records::write(pass, &name, entries)
}

fn forget_oldest(state: &State, entries: &mut Entries) {
    let unused = places(entries)
        .filter(|(_, copy)| copy.users.iter().all(|user| user.service(state).is_none()));
    let mut unused = Vec::from_iter(unused.map(|(place, copy)| (copy.generation, key(&place))));
    unused.sort();
    let mut bytes = 0;
    for (age, (_, key)) in unused.iter().rev().enumerate() {
        bytes += key.len() + entries.get(key).map_or(0, String::len);
        if age >= MAX_UNUSED || bytes > MAX_UNUSED_BYTES {
            entries.remove(key);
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
pub(super) fn claim(pass: &mut Pass, user: &User, place: &Place, node: &str) -> Result<(), Error> {
    let state = pass.state().clone();
    let generation = next_generation(pass, place);
    for (other, copy) in copies(&state, place) {
        if other != node && copy.users.contains(user) {
            change(pass, other, place, |copy| {
                copy.users.remove(user);
                // A job follows the services, wherever it has run before.
                if !user.is_job() || copy.users.is_empty() {
                    copy.left.insert(user.clone());
                }
            })?;
        }
    }
    change(pass, node, place, |copy| {
        // A removed service's user with the same slot is this one under an earlier name.
        let is_replaced = |other: &User| other.slot == user.slot && other.service(&state).is_none();
        copy.users.retain(|other| !is_replaced(other));
        copy.left
            .retain(|other| other != user && !is_replaced(other));
        copy.users.insert(user.clone());
        copy.generation = generation;
        if matches!(copy.kind, Kind::Found | Kind::Share | Kind::Moved) {
            copy.kind = Kind::Assumed;
        }
    })
}

/// Records that a writer goes on without a copy. So do its previous names.
pub(super) fn leave(pass: &mut Pass, user: &User, place: &Place, node: &str) -> Result<(), Error> {
    let state = pass.state().clone();
    if copy(&state, node, place).is_none() {
        return Ok(());
    }
    change(pass, node, place, |copy| {
        copy.users.retain(|other| {
            other != user && (other.slot != user.slot || other.service(&state).is_some())
        });
        copy.left.insert(user.clone());
        if copy.kind == Kind::Found {
            copy.kind = Kind::Assumed;
        }
    })
}

/// A record's name with its new entries.
pub type Change = (String, Entries);

/// Runs `f` on a copy of the state, for a manager that may not lead. Returns the records that it has changed. Those of the nodes
/// that gain data come first, so that no task is free between two writes.
pub(super) fn draft(
    state: &State,
    gainers: &[&str],
    f: impl FnOnce(&mut Pass) -> Result<(), Error>,
) -> Result<Vec<Change>, Error> {
    let now = SystemTime::now();
    let mut tx = Tx::new(state.clone(), now);
    Pass::once(&mut tx, now, f)?;
    let mut changes = Vec::new();
    for (name, entries) in records::with_prefix(tx.state(), "") {
        if records::read(state, name) != Some(entries) {
            changes.push((name.to_owned(), entries.clone()));
        }
    }
    changes.sort_by_key(|(name, _)| !gainers.contains(&name.trim_prefix(records::NODE)));
    Ok(changes)
}
