//! Replaces the swarm's root CA, while all its nodes go on trusting each other.
//!
//! During a rotation every node is asked to renew its certificate, which the new root signs. The new root's own certificate,
//! cross-signed by the old one, is sent with it, so the node's certificate is valid under both roots. When every node has reported
//! such a certificate, the swarm trusts only the new root. A node that is down delays that, as in Docker: wait for it or remove it.

use std::sync::Arc;
use std::time::Duration;

use raft_store::{State, Tx};
use swarm_wire::pb;
use swarm_wire::pb::issuance_status::State as Issuance;
use tokio::time::sleep;
use tonic::Status;
use tracing::{info, warn};

use super::background::Background;
use crate::ca::{Error, Identity, LimitedToken, token};
use crate::certificate::{issued_by, subject_and_key};
use crate::replica::grpc_store::{ClusterStore, store_status};

/// Pause after a step that failed.
const RETRY: Duration = Duration::from_secs(1);

/// The next step of a rotation.
#[derive(Debug, PartialEq)]
enum Step {
    /// Ask these nodes to renew their certificates, which the old root signed.
    Ask(Vec<String>),
    /// Every node has a certificate signed by the new root.
    Finish,
    /// Wait for nodes that were asked.
    Wait,
}

pub(super) async fn run(cluster: ClusterStore, identity: Identity, background: Background) {
    let mut watcher = cluster.watch();
    loop {
        let state = cluster.view();
        let advanced = match rotation(&state, &cluster.cluster_id) {
            Some(rotation) => advance(&cluster, &identity, &state, &rotation).await,
            None => Ok(()),
        };
        let waited = match advanced {
            Ok(()) => {
                let changed = background.until_stopping(watcher.next()).await;
                changed.flatten().map(drop)
            }
            Err(error) => {
                warn!(%error, "failed to continue the root CA rotation: trying again");
                background.until_stopping(sleep(RETRY)).await
            }
        };
        if waited.is_none() {
            return;
        }
    }
}

fn rotation(state: &State, cluster_id: &str) -> Option<pb::RootRotation> {
    let cluster = state.clusters.get(cluster_id)?;
    cluster.root_ca.as_ref()?.root_rotation.clone()
}

async fn advance(
    cluster: &ClusterStore,
    identity: &Identity,
    state: &State,
    rotation: &pb::RootRotation,
) -> Result<(), Error> {
    match step(state, &rotation.ca_cert)? {
        Step::Wait => {}
        Step::Ask(nodes) => cluster.update(|tx| ask(tx, &nodes)).await?,
        Step::Finish => {
            // This manager must trust the new root first: certificates issued after the commit are valid under no other.
            identity.trust(&rotation.ca_cert)?;
            cluster
                .update(|tx| finish(tx, &cluster.cluster_id, rotation))
                .await?;
            info!("root CA rotation finished: the swarm trusts only the new root CA");
        }
    }
    Ok(())
}

fn step(state: &State, root_pem: &[u8]) -> Result<Step, Error> {
    let issuer = subject_and_key(root_pem)?;
    let is_behind = |node: &&Arc<pb::Node>| {
        let tls = node.description.as_ref().and_then(|d| d.tls_info.as_ref());
        tls.is_none_or(|tls| {
            (&tls.cert_issuer_subject, &tls.cert_issuer_public_key) != (&issuer.0, &issuer.1)
        })
    };
    let not_asked = |node: &&Arc<pb::Node>| {
        let certificate = node.certificate.as_ref();
        certificate.is_some_and(|certificate| {
            let status = certificate.status.as_ref().map(pb::IssuanceStatus::state);
            status == Some(Issuance::Issued) && !issued_by(&certificate.certificate, root_pem)
        })
    };
    let behind: Vec<_> = state.nodes.values().filter(is_behind).collect();
    let to_ask: Vec<_> = behind
        .iter()
        .copied()
        .filter(not_asked)
        .map(|node| node.id.clone())
        .collect();
    Ok(match (behind.is_empty(), to_ask.is_empty()) {
        (true, _) => Step::Finish,
        (false, true) => Step::Wait,
        (false, false) => Step::Ask(to_ask),
    })
}

/// Marks the nodes' certificates for renewal. The nodes learn of it in their sessions.
fn ask(tx: &mut Tx, nodes: &[String]) -> Result<(), Status> {
    for id in nodes {
        let Some(node) = tx.state().nodes.get(id) else {
            continue;
        };
        let mut node = pb::Node::clone(node);
        let certificate = node.certificate.get_or_insert_default();
        certificate.status.get_or_insert_default().state = Issuance::Rotate.into();
        tx.update(node).map_err(store_status)?;
    }
    Ok(())
}

/// Makes the new root the cluster's root CA, unless the user has started another rotation since.
fn finish(tx: &mut Tx, cluster_id: &str, rotation: &pb::RootRotation) -> Result<(), Status> {
    let Some(cluster) = tx.state().clusters.get(cluster_id) else {
        return Ok(());
    };
    let mut cluster = pb::Cluster::clone(cluster);
    let root = cluster.root_ca.get_or_insert_default();
    if root.root_rotation.as_ref().map(|now| &now.ca_cert) != Some(&rotation.ca_cert) {
        return Ok(());
    }
    *root = pb::RootCa {
        ca_key: rotation.ca_key.clone(),
        ca_cert: rotation.ca_cert.clone(),
        ca_cert_hash: token::root_hash(&rotation.ca_cert),
        join_tokens: Some(pb::JoinTokens {
            worker: token::generate(&rotation.ca_cert),
            manager: token::generate(&rotation.ca_cert),
        }),
        root_rotation: None,
        last_forced_rotation: root.last_forced_rotation,
    };
    let spec = cluster.spec.get_or_insert_default();
    // Nodes would refuse the new root CA, because the tokens name the old one.
    LimitedToken::clear(&mut spec.annotations.get_or_insert_default().labels);
    tx.update(cluster).map_err(store_status)
}
