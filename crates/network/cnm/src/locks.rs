//! Locks and holds by the id of a container or network.
//!
//! # The order of all locks
//!
//! A task that holds a lock takes only locks of later steps. These may be held across an await:
//!
//! 1. The routing mesh (`Ingress::change`).
//! 2. One sandbox (`Context::lock_sandbox`).
//! 3. One network exclusively, or several shared in the order of their ids (`NetworkLocks`).
//! 4. The rows of on-demand networks, in the order of their ids (`Context::lock_network_rows`).
//!    They are given up during calls to plugins (`controller/row_locks.rs`).
//! 5. `Context::creating_gateway_bridge`. Its holder also locks the new network, as in step 3.
//!    That never waits, because nobody else knows the network's id yet.
//! 6. One of `Policies::lock_filters`, `ResolverClient::lock`, `Context::installing`,
//!    `Context::link_rows` and `Context::relayed_ports`, or an IPAM plugin's in `Replays::locks`.
//!
//! These block the thread, and are never held across an await:
//!
//! 7. `Context::state`.
//! 8. One of the others: `Policies::watching`, a `Backlog`, a `PerId`, the table of `Ports`, the
//!    store, and the context's `control_planes`, `waiting`, `sent_packets`, `Replays::told` and two watch channels.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

/// One value for each id, as long as somebody refers to it.
#[derive(Default)]
pub(crate) struct PerId<T>(Mutex<BTreeMap<String, Arc<T>>>);

impl<T: Default> PerId<T> {
    pub fn get(&self, id: &str) -> Arc<T> {
        self.in_use().entry(id.to_owned()).or_default().clone()
    }

    fn in_use(&self) -> MutexGuard<'_, BTreeMap<String, Arc<T>>> {
        let mut values = self.0.lock();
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
