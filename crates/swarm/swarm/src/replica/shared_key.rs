//! The key with which all managers encrypt their external store.

use raft_store::Key;
use tonic::Status;

use super::grpc_store::{ClusterStore, store_status};
use crate::ca::{Error, Identity, Lock};

/// Stores the next key, so that this manager can read what the leader will encrypt with it.
pub(crate) async fn accept(
    cluster: &ClusterStore,
    identity: &Identity,
    next: Key,
) -> Result<(), Status> {
    let store = cluster.store.clone();
    // Everything so far is read with the present keys, of which only one stays.
    store.read().await.map_err(store_status)?;
    let (lock, identity) = (Lock::of(&*cluster.cluster()?), identity.clone());
    let stored = tokio::task::spawn_blocking(move || {
        // The new key may be the answer to a new unlock key: it must not be on disk without that.
        identity.set_lock(lock)?;
        identity.set_shared_keys(store.shared_key().into_iter().chain([next.clone()]))?;
        let accepted = store.accept_shared_key(&next);
        accepted.map_err(|error| Error::Other(error.to_string()))
    });
    let stored = stored.await;
    let stored = stored.map_err(|error| Status::internal(error.to_string()))?;
    stored.map_err(|error| Status::internal(error.to_string()))
}
