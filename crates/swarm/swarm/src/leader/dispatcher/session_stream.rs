//! The stream of a session: the node's own object, the managers, the encryption keys, the root CA
//! and the tunnel's directory.

use std::sync::Arc;

use raft_store::{State, Status as Group};
use swarm_wire::pb;
use tokio::sync::{Notify, mpsc};
use tonic::Status;

use super::directory::Subscription;
use super::sessions::Sessions;
use crate::anywhere::encryption;
use crate::labels::IPV6_CLIENTS;
use crate::replica::access;
use crate::replica::grpc_store::ClusterStore;

const MANAGER_WEIGHT: i64 = 10;

/// Sends a message whenever something in it has changed, until the session ends. Returns the status to end the stream with, or
/// `None` if the node has closed it.
pub async fn run(
    cluster: &ClusterStore,
    sessions: &Sessions,
    node_id: &str,
    session_id: &str,
    mut directory: Subscription,
    readiness_asked: &Notify,
    sink: &mpsc::Sender<Result<pb::SessionMessage, Status>>,
) -> Option<Status> {
    let mut changed = sessions.subscribe_node(node_id);
    let mut group = cluster.store.status();
    let mut sent: Option<Contents> = None;
    loop {
        changed.mark_unchanged();
        if let Err(ended) = sessions.lock().check(node_id, session_id) {
            return Some(ended);
        }
        let managers = managers(&group.borrow_and_update());
        let Some(next) = Contents::of(&cluster.view(), &cluster.cluster_id, node_id, managers)
        else {
            sessions.lock().remove(node_id);
            return Some(access::removed(node_id));
        };
        let difference = directory.take();
        if !sent.is_some_and(|sent| sent.is_same(&next)) {
            sink.send(Ok(next.message(session_id, difference)))
                .await
                .ok()?;
        } else if !difference.is_empty() {
            let message = pb::SessionMessage {
                directory: difference,
                ..Default::default()
            };
            sink.send(Ok(message)).await.ok()?;
        }
        sent = Some(next);
        tokio::select! {
            _ = changed.changed() => {}
            _ = group.changed() => {}
            () = directory.changed() => {}
            () = readiness_asked.notified() => {
                let message = pb::SessionMessage {
                    wants_readiness: true,
                    ..Default::default()
                };
                sink.send(Ok(message)).await.ok()?;
            }
            () = sink.closed() => return None,
        }
    }
}

/// Tells a node to look for another manager.
pub fn must_disconnect() -> Status {
    Status::aborted("node must disconnect")
}

fn managers(group: &Group) -> Vec<pb::WeightedPeer> {
    let members = group.members.values();
    members
        .map(|member| pb::WeightedPeer {
            peer: Some(pb::Peer {
                node_id: member.node_id.clone(),
                addr: member.addr.clone(),
            }),
            weight: MANAGER_WEIGHT,
        })
        .collect()
}

/// The objects that a message is made of. Each message contains everything.
struct Contents {
    node: Arc<pb::Node>,
    cluster: Arc<pb::Cluster>,
    managers: Vec<pb::WeightedPeer>,
}

impl Contents {
    /// Returns `None` if the node is not in the store.
    fn of(
        state: &State,
        cluster_id: &str,
        node_id: &str,
        managers: Vec<pb::WeightedPeer>,
    ) -> Option<Self> {
        Some(Self {
            node: state.nodes.get(node_id)?.clone(),
            cluster: state.clusters.get(cluster_id)?.clone(),
            managers,
        })
    }

    /// Whether no object was changed. The streams are woken far more often than that.
    fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.node, &other.node)
            && Arc::ptr_eq(&self.cluster, &other.cluster)
            && self.managers == other.managers
    }

    fn message(&self, session_id: &str, directory: Vec<u8>) -> pb::SessionMessage {
        let root_ca = self.cluster.root_ca.as_ref();
        let mut node = pb::Node::clone(&self.node);
        if let Some(is_on) = IPV6_CLIENTS.get(&self.cluster.spec) {
            IPV6_CLIENTS.set(&mut node.spec, &is_on);
        }
        // Without keys the node has no gossip, so no node learns where to send its packets.
        let keys = if encryption::is_waiting(&node) {
            Vec::new()
        } else {
            self.cluster.network_bootstrap_keys.clone()
        };
        pb::SessionMessage {
            session_id: session_id.to_owned(),
            node: Some(node),
            managers: self.managers.clone(),
            network_bootstrap_keys: keys,
            root_ca: root_ca.map_or_default(|ca| ca.ca_cert.clone()),
            directory,
            wants_readiness: false,
        }
    }
}
