//! The operations of SwarmKit's `Control` service, as methods: create, update and remove services, networks, nodes and so on.
//! Errors have SwarmKit's gRPC codes and texts.
//!
//! A request is checked and stored here; the leader then carries it out (see `leader`).

mod cluster;
mod cluster_spec;
mod names;
mod networks;
mod nodes;
mod payloads;
mod references;
mod refusal;
mod resources;
mod root;
mod service_status;
mod services;
mod sizes;
mod spec;

use ipnet::IpNet;
use raft_store::{Kind, State, Store, Tx};
use tonic::Status;

use crate::tls::Live;
pub use cluster_spec::check_cluster_spec;
pub(crate) use references::check_rollback;
use refusal::Refusal;
pub use service_status::service_status;

#[derive(Clone)]
pub struct Control {
    store: Store,
    /// With which an external CA knows this manager.
    own: Option<Live>,
    excluded: Vec<IpNet>,
}

impl Control {
    pub fn new(store: Store) -> Self {
        Self {
            store,
            own: None,
            excluded: Vec::new(),
        }
    }

    /// Uses external CAs with these credentials, and gives no network an `excluded` subnet.
    pub(crate) fn for_leader(store: Store, own: Live, excluded: Vec<IpNet>) -> Self {
        let own = Some(own);
        Self {
            store,
            own,
            excluded,
        }
    }

    /// Returns all objects as they are now.
    pub fn view(&self) -> State {
        self.store.view()
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Removes a task. Its service replaces it if it still wants it.
    pub async fn remove_task(&self, id: &str) -> Result<(), Status> {
        let unknown = |_| Refusal::not_found(format!("task {id} not found"));
        self.update(|tx| tx.remove(Kind::Task, id).map_err(unknown))
            .await
    }

    /// Runs a request's transaction, and refuses it if its result exceeds a limit.
    async fn update<T>(&self, f: impl FnOnce(&mut Tx) -> Result<T, Refusal>) -> Result<T, Status> {
        let checked = |tx: &mut Tx| {
            let before = tx.state().clone();
            let value = f(tx)?;
            sizes::check(&before, tx)?;
            Ok::<_, Refusal>(value)
        };
        Ok(self.store.update(checked).await?)
    }
}

#[cfg(test)]
mod tests;
