//! Transactions that are not committed yet.

use std::collections::BTreeMap;
use std::time::SystemTime;

use swarm_wire::pb;
use swarm_wire::pb::StoreActionKind;
use swarm_wire::prost_types::Timestamp;

use crate::error::Error;
use crate::limits::MAX_ENTRY;
use crate::object::{Kind, Object};
use crate::state::State;

/// A transaction. It reads its own writes. An object that it writes several times is logged once.
#[derive(Debug)]
pub struct Tx {
    state: State,
    writes: BTreeMap<(Kind, String), Write>,
    count: usize,
    bytes: usize,
    pub(crate) max_entry: usize,
    now: Timestamp,
}

#[derive(Debug)]
enum Write {
    Create(Object),
    Update(Object),
    Remove,
}

impl Tx {
    /// `now` is stored as the time of creation or update in the objects that the transaction writes.
    pub fn new(state: State, now: SystemTime) -> Self {
        Self {
            state,
            writes: BTreeMap::new(),
            count: 0,
            bytes: 0,
            max_entry: MAX_ENTRY,
            now: now.into(),
        }
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// Whether there is nothing to commit.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Returns the number of writes so far.
    pub fn writes(&self) -> usize {
        self.count
    }

    /// Returns the sum of the sizes of what was written so far.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size up to which an object is sure to fit into this store.
    pub fn max_entry(&self) -> usize {
        self.max_entry
    }

    /// Creates an object and sets its `meta`. Fails with `Exists` if there is an object with this id.
    pub fn create(&mut self, object: impl Into<Object>) -> Result<(), Error> {
        let mut object = object.into();
        if self.state.get(object.kind(), object.id()).is_some() {
            return Err(Error::Exists);
        }
        *object.meta_mut() = pb::Meta {
            version: Some(pb::Version::default()),
            created_at: Some(self.now),
            updated_at: Some(self.now),
        };
        self.put(object, true)
    }

    /// Replaces an object. Fails with `NotFound`, or with `OutOfSequence` if its `meta.version` is not the stored one.
    pub fn update(&mut self, object: impl Into<Object>) -> Result<(), Error> {
        let mut object = object.into();
        let stored = self.state.get(object.kind(), object.id());
        let stored = stored.as_ref().ok_or(Error::NotFound)?.meta();
        let stored = stored.copied().unwrap_or_default();
        let version = object.meta().and_then(|meta| meta.version);
        if version.unwrap_or_default() != stored.version.unwrap_or_default() {
            return Err(Error::OutOfSequence);
        }
        *object.meta_mut() = pb::Meta {
            updated_at: Some(self.now),
            ..stored
        };
        self.put(object, false)
    }

    pub fn remove(&mut self, kind: Kind, id: &str) -> Result<(), Error> {
        self.state.delete(kind, id).ok_or(Error::NotFound)?;
        self.count += 1;
        let key = (kind, id.to_owned());
        match self.writes.remove(&key) {
            // It was created in this transaction: nothing is left to log.
            Some(Write::Create(_)) => {}
            Some(Write::Update(_) | Write::Remove) | None => {
                self.writes.insert(key, Write::Remove);
            }
        }
        Ok(())
    }

    fn put(&mut self, object: Object, new: bool) -> Result<(), Error> {
        self.state.put(&object)?;
        self.count += 1;
        self.bytes += object.encoded_len();
        let key = (object.kind(), object.id().to_owned());
        let write = match self.writes.get(&key) {
            Some(Write::Create(_)) => Write::Create(object),
            None if new => Write::Create(object),
            // Removing and creating an object in one transaction is logged as an update.
            Some(Write::Update(_) | Write::Remove) | None => Write::Update(object),
        };
        self.writes.insert(key, write);
        Ok(())
    }

    /// Returns the changes as SwarmKit logs them. What is removed comes first: its name may be taken again by a new object.
    ///
    /// `meta.version` of what is written becomes the version of the state that the transaction has read, as in SwarmKit. Every
    /// later transaction reads a later one, so no two versions of an object have the same number.
    pub fn into_actions(self) -> Vec<pb::StoreAction> {
        let version = self.state.version;
        // Objects that only `writes` has need not be copied.
        drop(self.state);
        let mut writes: Vec<_> = self.writes.into_iter().collect();
        writes.sort_by_key(|(_, write)| match write {
            Write::Remove => 0,
            Write::Update(_) => 1,
            Write::Create(_) => 2,
        });
        let action = |((kind, id), write): ((Kind, String), Write)| {
            let (action, object) = match write {
                Write::Create(object) => (StoreActionKind::StoreActionCreate, Some(object)),
                Write::Update(object) => (StoreActionKind::StoreActionUpdate, Some(object)),
                Write::Remove => (StoreActionKind::StoreActionRemove, None),
            };
            let object = match object {
                None => Object::with_id(kind, &id),
                Some(mut object) => {
                    object.meta_mut().version = Some(pb::Version { index: version });
                    object
                }
            };
            pb::StoreAction {
                action: action.into(),
                target: Some(object.into_target()),
            }
        };
        writes.into_iter().map(action).collect()
    }
}

impl State {
    /// Commits a transaction without Raft, for simulations and tests.
    pub fn commit(&self, tx: Tx) -> Result<Self, Error> {
        Ok(self.apply(self.version + 1, tx.into_actions())?.state)
    }
}
