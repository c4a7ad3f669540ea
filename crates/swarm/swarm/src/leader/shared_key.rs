//! Replaces the key that the managers encrypt their external store with, when somebody may know it who should not any more: after a
//! new CA or unlock key, and when a manager was removed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raft_store::{Key, Tx};
use sha2::{Digest, Sha256};
use swarm_wire::pb;
use tokio::time::sleep;
use tracing::info;

use super::background::Background;
use crate::ca::{Identity, UnlockKey};
use crate::replica::grpc_store::ClusterStore;
use crate::replica::peers::Peers;
use crate::replica::shared_key;
use crate::rpc::status_text;

const RETRY: Duration = Duration::from_secs(5);

pub(super) async fn run(
    cluster: ClusterStore,
    identity: Identity,
    peers: Peers,
    background: Background,
) {
    let mut members = cluster.store.status();
    if !members.borrow().is_external {
        return;
    }
    let mut watcher = cluster.watch();
    let mut problem = None;
    loop {
        let replaced = replace_if_needed(&cluster, &identity, &peers, &background).await;
        if let Err(reason) = &replaced
            && problem.as_ref() != Some(reason)
        {
            info!(reason, "the managers keep their shared key for now");
        }
        problem = replaced.err();
        tokio::select! {
            () = background.stopping() => return,
            next = watcher.next(), if problem.is_none() => if next.is_none() { return },
            _ = members.changed(), if problem.is_none() => {}
            () = sleep(RETRY), if problem.is_some() => {}
        }
    }
}

async fn replace_if_needed(
    cluster: &ClusterStore,
    identity: &Identity,
    peers: &Peers,
    background: &Background,
) -> Result<(), String> {
    let text = |status: tonic::Status| status_text(&status);
    let object = cluster.cluster().map_err(text)?;
    let reason = reason(&object, &cluster.store.status().borrow().removed);
    if object.store_key_reason == reason {
        return Ok(());
    }
    let others = || {
        let status = cluster.store.status().borrow().clone();
        let others = status.members.into_values();
        others.filter(move |member| member.raft_id != status.raft_id)
    };
    if let Some(lost) = others().find(|member| !peers.is_reachable(member.raft_id)) {
        return Err(format!("manager {} cannot be reached", lost.node_id));
    }
    let use_key = async |key: &Key| match background
        .until_stopping(cluster.store.use_shared_key(key))
        .await
    {
        Some(used) => used.map_err(|error| error.to_string()),
        None => Err("this manager is giving up the leadership".to_owned()),
    };
    // An earlier replacement may have been interrupted: its former key is needed until nothing is encrypted with it.
    if let Some(present) = cluster.store.shared_key() {
        use_key(&present).await?;
    }
    let next = Key::random().map_err(|error| error.to_string())?;
    let accepted = shared_key::accept(cluster, identity, next.clone()).await;
    accepted.map_err(text)?;
    // Who joins later gets it from this manager.
    for other in others() {
        let sent = peers.send_shared_key(other.raft_id, &next).await;
        sent.map_err(text)?;
    }
    use_key(&next).await?;
    info!("the managers encrypt their external store with a new key");
    let id = &cluster.cluster_id;
    let noted = cluster.store.update(|tx: &mut Tx| {
        let stored = tx.state().clusters.get(id).cloned();
        let mut object = Arc::unwrap_or_clone(stored.ok_or(raft_store::Error::NotFound)?);
        object.store_key_reason = reason;
        tx.update(object)
    });
    noted
        .await
        .map_err(|error: raft_store::Error| error.to_string())
}

/// Returns what changes whenever a new key is needed.
pub(crate) fn reason(cluster: &pb::Cluster, removed: &BTreeSet<u64>) -> Vec<u8> {
    let mut digest = Sha256::new();
    digest.update(cluster.root_ca.as_ref().map_or(&[][..], |ca| &ca.ca_cert));
    digest.update(UnlockKey::of(cluster).map_or_else(Vec::new, UnlockKey::into_bytes));
    removed
        .iter()
        .for_each(|id| digest.update(id.to_le_bytes()));
    digest.finalize().to_vec()
}
