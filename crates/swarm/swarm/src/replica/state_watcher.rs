//! Waiting for the store to change. Only the newest state is delivered, not each step to it.

use raft_store::{State, Store};
use tokio::sync::watch;

pub(crate) struct StateWatcher {
    store: Store,
    changed: watch::Receiver<()>,
}

impl StateWatcher {
    /// Create the watcher before reading the store, so that no change is missed.
    pub fn new(store: &Store) -> Self {
        Self {
            changed: store.changed(),
            store: store.clone(),
        }
    }

    /// Waits for a commit and returns the newest state; several commits may count as one. `None` when the store is closed.
    pub async fn next(&mut self) -> Option<State> {
        self.changed.changed().await.ok()?;
        Some(self.store.view())
    }
}
