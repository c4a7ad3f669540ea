//! The operations of SwarmKit's `Control` service, as methods: create, update and remove services, networks, nodes and so on.
//! Errors have SwarmKit's gRPC codes and texts.
//!
//! A request is checked and stored here; the leader then carries it out (see [`crate::leader`]).

mod cluster;
mod cluster_spec;
mod image;
mod names;
mod networks;
mod nodes;
mod payloads;
mod refusal;
mod root;
mod service_status;
mod services;
mod spec;

use raft_store::{Kind, State, Store, Tx};
use tonic::Status;

use crate::tls::Live;
pub use cluster_spec::check_cluster_spec;
use refusal::Refusal;
pub use service_status::service_status;

#[derive(Clone)]
pub struct Control {
    store: Store,
    /// With which an external CA knows this manager.
    own: Option<Live>,
}

impl Control {
    pub fn new(store: Store) -> Self {
        Self { store, own: None }
    }

    /// Uses external CAs with these credentials.
    pub(crate) fn with_credentials(self, own: Live) -> Self {
        Self {
            own: Some(own),
            ..self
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

    async fn update<T>(&self, f: impl FnMut(&mut Tx) -> Result<T, Refusal>) -> Result<T, Status> {
        Ok(self.store.update(f).await?)
    }
}

#[cfg(test)]
mod tests;
