//! The stream of a node's assignments.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use swarm_wire::pb;
use tokio::sync::mpsc;
use tonic::Status;

use super::assignments::Assignments;
use super::sessions::Sessions;
use crate::ext::NodeExt;
use crate::replica::grpc_store::ClusterStore;

/// Delay between telling a Docker node about a new network and assigning tasks on it. Docker's agent looks up the network's load
/// balancer address in the last session message, and fails the task if it has not processed that message yet. SwarmKit batches
/// assignments for the same time.
const NETWORK_DELAY: Duration = Duration::from_millis(100);

/// Sends what the node has to run, until its session ends. Returns the status to end the stream with, or `None` if the node has
/// closed it.
pub async fn run(
    cluster: &ClusterStore,
    sessions: &Sessions,
    node_id: &str,
    session_id: &str,
    sink: &mpsc::Sender<Result<pb::AssignmentsMessage, Status>>,
) -> Option<Status> {
    let mut changed = sessions.subscribe_node(node_id);
    let mut assignments = Assignments::new(node_id);
    let mut node = cluster.view().nodes.get(node_id).cloned();
    loop {
        if let Err(ended) = sessions.lock().check(node_id, session_id) {
            return Some(ended);
        }
        // Keep no state while waiting for a change: it would keep all objects of its time in memory.
        let message = {
            let state = cluster.view();
            let next = state.nodes.get(node_id).cloned();
            if docker_node_has_new_network(node.as_ref(), next.as_ref()) {
                tokio::time::sleep(NETWORK_DELAY).await;
            }
            node = next;
            assignments.message(&state)
        };
        if let Some(message) = message {
            sink.send(Ok(message)).await.ok()?;
        }
        tokio::select! {
            _ = changed.changed() => {}
            () = sink.closed() => return None,
        }
    }
}

pub fn dispatcher_stopped() -> Status {
    Status::aborted("dispatcher is stopped")
}

fn docker_node_has_new_network(old: Option<&Arc<pb::Node>>, new: Option<&Arc<pb::Node>>) -> bool {
    let networks = |node: Option<&Arc<pb::Node>>| -> BTreeSet<String> {
        let attachments = node.into_iter().flat_map(|node| &node.attachments);
        attachments
            .filter_map(|a| Some(a.network.as_ref()?.id.clone()))
            .collect()
    };
    let same = match (old, new) {
        (Some(old), Some(new)) => Arc::ptr_eq(old, new),
        _ => false,
    };
    !same
        && !new.is_some_and(|node| node.runs_pontoon())
        && !networks(new).is_subset(&networks(old))
}
