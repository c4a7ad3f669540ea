//! The managers' store as gRPC services use it: errors are gRPC statuses.

use std::sync::Arc;

use raft_store::{State, Store, Tx};
use swarm_wire::pb;
use tonic::Status;

use super::state_watcher::StateWatcher;

/// The store, and the id of the cluster whose objects it holds.
#[derive(Clone)]
pub(crate) struct ClusterStore {
    pub store: Store,
    pub cluster_id: String,
}

impl ClusterStore {
    pub fn view(&self) -> State {
        self.store.view()
    }

    pub fn watch(&self) -> StateWatcher {
        StateWatcher::new(&self.store)
    }

    /// The cluster object, which a running manager always has.
    pub fn cluster(&self) -> Result<Arc<pb::Cluster>, Status> {
        let state = self.store.view();
        let cluster = state.clusters.get(&self.cluster_id);
        cluster
            .cloned()
            .ok_or_else(|| Status::unavailable("cluster object is missing"))
    }

    /// Runs a transaction that may be refused with a status.
    pub async fn update<T>(
        &self,
        mut transact: impl FnMut(&mut Tx) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let transact = |tx: &mut Tx| transact(tx).map_err(Refused);
        self.store
            .update(transact)
            .await
            .map_err(|refused| refused.0)
    }
}

struct Refused(Status);

impl From<raft_store::Error> for Refused {
    fn from(error: raft_store::Error) -> Self {
        Self(store_status(error))
    }
}

/// The gRPC status for a failed store operation.
pub(crate) fn store_status(error: raft_store::Error) -> Status {
    use raft_store::Error;

    let text = error.to_string();
    match error {
        Error::Exists | Error::NameConflict => Status::already_exists(text),
        Error::NotFound => Status::not_found(text),
        Error::OutOfSequence => Status::failed_precondition(text),
        _ => Status::unavailable(text),
    }
}
