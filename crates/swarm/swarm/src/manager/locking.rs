//! Autolock on this manager: its files are encrypted with the unlock key that the cluster object has, and again when that changes.

use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use crate::ca::{Error, Identity, Lock};
use crate::replica::grpc_store::ClusterStore;

const RETRY: Duration = Duration::from_secs(1);

pub(super) async fn run(cluster: ClusterStore, identity: Identity, stop: CancellationToken) {
    let mut watcher = cluster.watch();
    let mut done = None;
    loop {
        // A change just before the end is followed, too: the next start needs the new key.
        let stopping = stop.is_cancelled();
        let lock = cluster.cluster().ok().map(|object| Lock::of(&object));
        let mut failed = false;
        if let Some(lock) = lock
            && done != Some(lock.version)
        {
            done = Some(lock.version);
            if let Err(error) = follow(&cluster, &identity, lock).await {
                error!(%error, "failed to encrypt this manager's files with the swarm's unlock key");
                (done, failed) = (None, true);
            }
        }
        if stopping {
            return;
        }
        tokio::select! {
            () = stop.cancelled() => {}
            () = sleep(RETRY), if failed => {}
            next = watcher.next() => if next.is_none() { return },
        }
    }
}

async fn follow(cluster: &ClusterStore, identity: &Identity, lock: Lock) -> Result<(), Error> {
    let (store, identity) = (cluster.store.clone(), identity.clone());
    let done = tokio::task::spawn_blocking(move || {
        if identity.set_lock(lock)? {
            info!("this manager's files are encrypted as the swarm's autolock setting says");
        }
        // The other managers use the key of an external store, too.
        if store.status().borrow().is_external {
            return Ok(());
        }
        identity.replace_store_key(&store)
    });
    done.await
        .map_err(|error| Error::Other(error.to_string()))?
}
