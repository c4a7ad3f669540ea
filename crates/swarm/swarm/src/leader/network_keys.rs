//! Rotates the keys for gossip and for encrypted networks: every 12 hours, and until no revoked key is left.

use std::sync::Arc;
use std::time::Duration;

use raft_store::{State, Tx};
use tokio::time::{Instant, sleep_until};
use tracing::info;

use super::background::Background;
use super::dispatcher::down_after;
use crate::network_keys;
use crate::replica::grpc_store::ClusterStore;

const PERIOD: Duration = Duration::from_secs(12 * 3600);

/// The period starts anew with each leader, as in SwarmKit.
pub(super) async fn run(cluster: ClusterStore, background: Background) {
    let mut watcher = cluster.watch();
    let mut last = Instant::now();
    loop {
        let pause = pause(&cluster.view(), &cluster.cluster_id);
        let due = async {
            tokio::select! {
                () = sleep_until(last + pause) => Some(true),
                changed = watcher.next() => changed.map(|_| false),
            }
        };
        match background.until_stopping(due).await.flatten() {
            None => return,
            Some(false) => {}
            Some(true) => {
                last = Instant::now();
                match rotate(&cluster).await {
                    Ok(()) => info!("rotated the keys for gossip and encrypted networks"),
                    Err(error) => {
                        log_failed_write!(
                            error,
                            "failed to rotate the keys for gossip and encrypted networks"
                        );
                    }
                }
            }
        }
    }
}

/// Between two rotations, every node has to learn the new key. One that does not hear from the
/// managers for so long is cut off, also if only its daemon is away: revoking a key comes first.
fn pause(state: &State, cluster_id: &str) -> Duration {
    let cluster = state.clusters.get(cluster_id);
    match cluster.is_some_and(|cluster| network_keys::has_revoked(cluster)) {
        true => down_after(state, cluster_id),
        false => PERIOD,
    }
}

async fn rotate(cluster: &ClusterStore) -> Result<(), raft_store::Error> {
    cluster
        .store
        .update(|tx: &mut Tx| {
            let stored = tx.state().clusters.get(&cluster.cluster_id).cloned();
            let mut object = Arc::unwrap_or_clone(stored.ok_or(raft_store::Error::NotFound)?);
            network_keys::rotate(&mut object);
            tx.update(object)
        })
        .await
}
