//! Locks and holds by the id of a container or network.
//!
//! Locks are taken in this order: sandbox, networks (by id), rows of on-demand networks (by id).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

/// One value for each id, as long as somebody refers to it.
#[derive(Default)]
pub(crate) struct PerId<T>(Mutex<BTreeMap<String, Arc<T>>>);

impl<T: Default> PerId<T> {
    pub fn get(&self, id: &str) -> Arc<T> {
        self.in_use().entry(id.to_owned()).or_default().clone()
    }

    fn in_use(&self) -> MutexGuard<'_, BTreeMap<String, Arc<T>>> {
        let mut values = lock(&self.0);
        values.retain(|_, value| Arc::strong_count(value) > 1);
        values
    }
}

/// Orders the creation, change and removal of each network, whether it exists yet or not.
#[derive(Default)]
pub(crate) struct NetworkLocks {
    locks: PerId<RwLock<()>>,
    holds: PerId<()>,
}

/// The exclusive right to create, change or remove one network. It ends with the last clone.
#[derive(Clone)]
pub(crate) struct NetworkLock {
    id: String,
    _guard: Arc<OwnedRwLockWriteGuard<()>>,
}

/// Keeps this host from forgetting a shared network that a container is about to join.
#[derive(Debug)]
pub struct NetworkHold {
    _count: Arc<()>,
}

impl NetworkLocks {
    /// Waits for the changes of sandboxes on the network that are under way.
    pub async fn exclusive(&self, id: &str) -> NetworkLock {
        NetworkLock {
            id: id.to_owned(),
            _guard: Arc::new(self.locks.get(id).write_owned().await),
        }
    }

    /// Keeps these networks as they are. The caller must have no other lock of a network.
    pub async fn shared(&self, ids: BTreeSet<String>) -> Vec<OwnedRwLockReadGuard<()>> {
        let mut guards = Vec::new();
        for id in ids {
            guards.push(self.locks.get(&id).read_owned().await);
        }
        guards
    }

    /// Unlike a lock, a hold makes nobody wait: a removal fails.
    pub fn hold(&self, id: &str) -> NetworkHold {
        let _count = self.holds.get(id);
        NetworkHold { _count }
    }

    pub fn is_held(&self, id: &str) -> bool {
        self.holds.in_use().contains_key(id)
    }
}

impl NetworkLock {
    pub fn id(&self) -> &str {
        &self.id
    }
}

/// Locks a mutex whose data is valid even after a panic.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
