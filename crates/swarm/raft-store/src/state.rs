//! All objects at one version, and how a committed request changes them.

use std::sync::Arc;

use imbl::OrdSet;
use prost::Message as _;
use swarm_wire::{Shared, pb};

use crate::error::Error;
use crate::object::{Change, Kind, Object, for_all_kinds};
use crate::objects::{Id, Objects};

/// Size of the parts in which objects are encoded.
const PART: usize = 4 << 20;

/// All objects at one version. It is immutable for users and cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct State {
    /// Raft index of the last entry that has changed an object.
    pub version: u64,
    pub nodes: Objects<pb::Node>,
    pub services: Objects<pb::Service>,
    pub tasks: Objects<pb::Task>,
    pub networks: Objects<pb::Network>,
    pub clusters: Objects<pb::Cluster>,
    pub secrets: Objects<pb::Secret>,
    pub configs: Objects<pb::Config>,
    pub resources: Objects<pb::Resource>,
    pub extensions: Objects<pb::Extension>,
    pub volumes: Objects<pb::Volume>,
    /// Kind, name and id, for the kinds whose names are unique.
    names: OrdSet<((Kind, String), String)>,
    /// Index of `tasks`: service id and task id.
    service_tasks: OrdSet<(Id, Id)>,
    /// Index of `tasks`: node id and task id.
    node_tasks: OrdSet<(Id, Id)>,
}

/// Where the indexes have an object.
#[derive(PartialEq)]
struct IndexKeys {
    name: Option<(Kind, String)>,
    service: Option<Id>,
    node: Option<Id>,
}

impl IndexKeys {
    fn of(object: &Object) -> Self {
        let id = |id: &String| (!id.is_empty()).then(|| id.as_str().into());
        let task = match object {
            Object::Task(task) => Some(task),
            _ => None,
        };
        Self {
            name: object.unique_name().map(|name| (object.kind(), name)),
            service: task.and_then(|task| id(&task.service_id)),
            node: task.and_then(|task| id(&task.node_id)),
        }
    }
}

/// The changes of a committed transaction, and the state after it.
#[derive(Clone, Debug)]
pub struct Commit {
    pub changes: Vec<Change>,
    pub state: State,
}

impl State {
    /// Returns the tasks of a service, ordered by id.
    pub fn service_tasks<'a>(&'a self, id: &str) -> impl Iterator<Item = &'a Arc<pb::Task>> {
        self.indexed(&self.service_tasks, id)
    }

    /// Returns the tasks that are assigned to a node, ordered by id.
    pub fn node_tasks<'a>(&'a self, id: &str) -> impl Iterator<Item = &'a Arc<pb::Task>> {
        self.indexed(&self.node_tasks, id)
    }

    /// Returns the id of the object with this name, for the kinds whose names are unique.
    pub fn id_of(&self, kind: Kind, name: &str) -> Option<&str> {
        let name = (kind, name.to_lowercase());
        let (found, id) = self.names.range((name.clone(), String::new())..).next()?;
        (*found == name).then_some(id)
    }

    fn indexed<'a>(
        &'a self,
        index: &'a OrdSet<(Id, Id)>,
        id: &str,
    ) -> impl Iterator<Item = &'a Arc<pb::Task>> {
        let id = Id::from(id);
        index
            .range((id.clone(), Id::MIN)..)
            .take_while(move |(owner, _)| *owner == id)
            .filter_map(|(_, task)| self.tasks.by_id(task))
    }

    /// Stores an object; refuses to give it the name of another one of its kind.
    pub(crate) fn put(&mut self, object: &Object) -> Result<Option<Object>, Error> {
        if let Some(name) = object.unique_name() {
            let name = (object.kind(), name);
            let from_name = self.names.range((name.clone(), String::new())..);
            let owners: Vec<_> = from_name.take_while(|(n, _)| *n == name).collect();
            if !owners.is_empty() && owners.iter().all(|(_, id)| id != object.id()) {
                return Err(Error::NameConflict);
            }
        }
        Ok(self.restore(object))
    }

    /// Stores an object whatever its name: release a3e5faf accepted names that differ only in case.
    pub(crate) fn restore(&mut self, object: &Object) -> Option<Object> {
        let keys = IndexKeys::of(object);
        let old = self.insert(object);
        let old_keys = old.as_ref().map(IndexKeys::of);
        // Most changes are of a task's state.
        if old_keys.as_ref() != Some(&keys) {
            if let Some(old_keys) = old_keys {
                self.unindex(object.id(), old_keys);
            }
            self.index(object.id(), keys);
        }
        old
    }

    /// Replaces the networks in a decoded task or node by the stored ones, where they are equal.
    fn share_networks(&self, object: &mut Object) {
        let attachments = match object {
            Object::Task(task) => &mut Arc::make_mut(task).networks,
            Object::Node(node) => &mut Arc::make_mut(node).attachments,
            _ => return,
        };
        for network in attachments.iter_mut().flat_map(|a| &mut a.network) {
            let stored = self.networks.get(&network.id).cloned().map(Shared);
            if let Some(stored) = stored.filter(|stored| stored == network) {
                *network = stored;
            }
        }
    }

    pub(crate) fn delete(&mut self, kind: Kind, id: &str) -> Option<Object> {
        let old = self.take(kind, id)?;
        self.unindex(id, IndexKeys::of(&old));
        Some(old)
    }

    fn index(&mut self, id: &str, keys: IndexKeys) {
        if let Some(name) = keys.name {
            self.names.insert((name, id.to_owned()));
        }
        if let Some(service) = keys.service {
            self.service_tasks.insert((service, id.into()));
        }
        if let Some(node) = keys.node {
            self.node_tasks.insert((node, id.into()));
        }
    }

    fn unindex(&mut self, id: &str, keys: IndexKeys) {
        if let Some(name) = keys.name {
            self.names.remove(&(name, id.to_owned()));
        }
        if let Some(service) = keys.service {
            self.service_tasks.remove(&(service, id.into()));
        }
        if let Some(node) = keys.node {
            self.node_tasks.remove(&(node, id.into()));
        }
    }

    /// Applies the committed log entry `index`. The result depends on the arguments only, so all managers get the same.
    ///
    /// One action that SwarmKit's store would refuse makes the whole entry void, as on Docker's managers. The leader proposes no
    /// such entry: a [`crate::Tx`] has the same rules.
    pub fn apply(&self, index: u64, actions: Vec<pb::StoreAction>) -> Result<Commit, Error> {
        let mut state = self.clone();
        state.version = index;
        let mut changes = Vec::with_capacity(actions.len());
        for action in actions {
            let kind = action.action();
            let target = action.target.ok_or(Error::NotFound)?;
            let mut object = Object::from_target(target);
            state.share_networks(&mut object);
            let known = state.get(object.kind(), object.id()).is_some();
            changes.push(match kind {
                pb::StoreActionKind::StoreActionCreate if known => return Err(Error::Exists),
                pb::StoreActionKind::StoreActionCreate => {
                    state.put(&object)?;
                    Change::Created(object)
                }
                pb::StoreActionKind::StoreActionUpdate => {
                    let old = state.put(&object)?.ok_or(Error::NotFound)?;
                    Change::Updated { old, new: object }
                }
                pb::StoreActionKind::StoreActionRemove => {
                    let old = state.delete(object.kind(), object.id());
                    Change::Removed(old.ok_or(Error::NotFound)?)
                }
                pb::StoreActionKind::Unknown => return Err(Error::NotFound),
            });
        }
        Ok(Commit { changes, state })
    }
}

macro_rules! impl_state {
    ($($kind:ident $map:ident),* $(,)?) => {
        impl State {
            pub fn get(&self, kind: Kind, id: &str) -> Option<Object> {
                match kind { $(Kind::$kind => self.$map.get(id).cloned().map(Object::$kind)),* }
            }
            fn insert(&mut self, object: &Object) -> Option<Object> {
                match object {
                    $(Object::$kind(new) =>
                        self.$map.insert(&new.id, new.clone()).map(Object::$kind)),*
                }
            }
            fn take(&mut self, kind: Kind, id: &str) -> Option<Object> {
                match kind { $(Kind::$kind => self.$map.remove(id).map(Object::$kind)),* }
            }
            /// Returns all changes between this state and a `newer` one. Skips the parts that they share.
            pub fn diff(&self, newer: &State) -> Vec<Change> {
                let mut changes = Vec::new();
                $(for change in self.$map.diff(&newer.$map) {
                    changes.extend(match change {
                        (None, Some(new)) => Some(Change::Created(Object::$kind(new.clone()))),
                        (Some(old), Some(new)) => Some(Change::Updated {
                            old: Object::$kind(old.clone()),
                            new: Object::$kind(new.clone()),
                        }),
                        (Some(old), None) => Some(Change::Removed(Object::$kind(old.clone()))),
                        (None, None) => None,
                    });
                })*
                changes
            }
            /// Returns how long [`Self::encode`] is.
            pub(crate) fn encoded_len(&self) -> usize {
                let mut all = 0;
                $(for object in self.$map.values() {
                    let length = object.encoded_len();
                    all += 1 + prost::length_delimiter_len(length) + length;
                })*
                all
            }
            /// Encodes all objects as a `pb::StoreSnapshot`, one by one: copying them all would take twice the memory. Appends them to
            /// `part`, and hands that over each time it is large.
            pub(crate) fn encode(
                &self,
                mut part: Vec<u8>,
                emit: &mut dyn FnMut(&[u8]) -> Result<(), Error>,
            ) -> Result<(), Error> {
                $(
                    let empty = pb::StoreSnapshot {
                        $map: vec![pb::$kind::default()],
                        ..Default::default()
                    };
                    // The number of the field, and the length 0.
                    let field = empty.encode_to_vec();
                    for object in self.$map.values() {
                        part.extend_from_slice(&field[..1]);
                        part.extend(object.encode_length_delimited_to_vec());
                        if part.len() >= PART {
                            emit(&part)?;
                            part.clear();
                        }
                    }
                )*
                emit(&part)
            }
            pub(crate) fn from_snapshot(version: u64, mut snapshot: pb::StoreSnapshot) -> Self {
                let mut state = Self { version, ..Self::default() };
                for network in std::mem::take(&mut snapshot.networks) {
                    state.restore(&network.into());
                }
                $(for object in snapshot.$map {
                    let mut object = object.clone().into();
                    state.share_networks(&mut object);
                    state.restore(&object);
                })*
                state
            }
        }
    };
}

for_all_kinds!(impl_state);

#[test]
fn decoded_tasks_share_their_network_unless_it_has_changed() {
    let network = |pending_delete| pb::Network {
        id: "n".into(),
        pending_delete,
        ..Default::default()
    };
    let task = |id: &str, network| pb::Task {
        id: id.into(),
        networks: vec![pb::NetworkAttachment {
            network: Some(Shared(Arc::new(network))),
            ..Default::default()
        }],
        ..Default::default()
    };
    let snapshot = pb::StoreSnapshot {
        networks: vec![network(true)],
        tasks: vec![task("same", network(true)), task("older", network(false))],
        ..Default::default()
    };
    let state = State::from_snapshot(1, snapshot);
    let of = |task: &str| state.tasks[task].networks[0].network.clone().unwrap();
    assert!(Arc::ptr_eq(&of("same").0, &state.networks["n"]));
    assert_eq!(*of("older"), network(false));
}
