//! Decides whether a node whose certificate has expired may come back: a user has to approve it. See [`expired`].

use std::sync::Arc;

use raft_store::Tx;
use tonic::Status;
use tracing::warn;

use crate::ca::expired;
use crate::labels::{Approval, EXPIRED_CERTIFICATE};
use crate::replica::access::removed;
use crate::replica::grpc_store::{ClusterStore, store_status};

/// Fails unless the node's return was approved, and the request is signed with the key of its last certificate. Notes that the node
/// waits for an approval.
pub(super) async fn check_approval(
    cluster: &ClusterStore,
    node_id: &str,
    csr: &[u8],
) -> Result<(), Status> {
    let state = cluster.view();
    let node = state.nodes.get(node_id).ok_or_else(|| removed(node_id))?;
    let last = node.certificate.as_ref().map(|last| &*last.certificate);
    if !expired::has_key_of(csr, last.unwrap_or_default()) {
        return Err(Status::permission_denied(format!(
            "the request is not signed with the key of the last certificate of node {node_id}"
        )));
    }
    match EXPIRED_CERTIFICATE.get(&node.spec) {
        Some(Approval::Approved) => return Ok(()),
        Some(Approval::Waiting) => {}
        None => {
            let wait = |tx: &mut Tx| {
                let node = tx.state().nodes.get(node_id).cloned();
                let mut node = Arc::unwrap_or_clone(node.ok_or_else(|| removed(node_id))?);
                EXPIRED_CERTIFICATE.set(&mut node.spec, &Approval::Waiting);
                tx.update(node).map_err(store_status)
            };
            cluster.update(wait).await?;
            warn!(
                node.id = node_id,
                "a node wants to come back whose certificate has expired: to allow it, run `pontoon swarm approve {node_id}`"
            );
        }
    }
    Err(Status::failed_precondition(format!(
        "the certificate of this node has expired. To let it come back, run on a manager: pontoon swarm approve {node_id}"
    )))
}
