//! Transactions that change the status of a node.

use std::net::IpAddr;
use std::sync::Arc;

use raft_store::{Error, Tx};
use swarm_wire::pb;
use swarm_wire::pb::node_status::State;
use tonic::Status;

use crate::anywhere::encryption;
use crate::anywhere::rules::admit;
use crate::ext::NodeExt;
use crate::replica::grpc_store::store_status;

/// Marks all READY nodes as UNKNOWN: a new leader has not heard from them yet.
pub(crate) fn mark_nodes_unknown(tx: &mut Tx) -> Result<(), Error> {
    let nodes = tx.state().nodes.clone();
    for node in nodes.values() {
        if !matches!(
            node.state(),
            State::Down | State::Disconnected | State::Unknown
        ) {
            let message = "Node moved to \"unknown\" state due to leadership change in cluster";
            set_status(tx, &node.id, State::Unknown, message)?;
        }
    }
    Ok(())
}

/// Marks a node as READY, with the address that it calls from and its new description. If its sessions fail, it is UNKNOWN: it
/// gets no new tasks, and keeps all that it has, because it may have started them.
pub fn mark_ready(
    tx: &mut Tx,
    node_id: &str,
    addr: IpAddr,
    description: Option<&pb::NodeDescription>,
    sessions_fail: bool,
) -> Result<(), Status> {
    let stored = tx.state().nodes.get(node_id).cloned();
    let stored = stored.ok_or_else(|| Status::not_found("node not found"))?;
    let mut node = pb::Node::clone(&stored);
    node.description =
        admit(tx.state(), &node, description).map_err(Status::failed_precondition)?;
    let (state, message) = if sessions_fail {
        let message = "the node cannot get its tasks or report their states: see its daemon's log";
        (State::Unknown, message)
    } else {
        (State::Ready, "")
    };
    node.status = Some(pb::NodeStatus {
        state: state.into(),
        message: message.into(),
        addr: addr.to_string(),
    });
    encryption::set_wait_label(tx.state(), &mut node);
    if node == *stored {
        return Ok(());
    }
    tx.update(node).map_err(store_status)
}

pub fn set_status(tx: &mut Tx, node_id: &str, state: State, message: &str) -> Result<(), Error> {
    let Some(stored) = tx.state().nodes.get(node_id) else {
        return Ok(());
    };
    let mut node = pb::Node::clone(stored);
    let status = node.status.get_or_insert_default();
    status.state = state.into();
    status.message = message.to_owned();
    tx.update(node)
}

/// Marks a node's tasks as ORPHANED, since nobody knows whether they still run.
pub fn orphan_tasks(tx: &mut Tx, node_id: &str) -> Result<(), Error> {
    use pb::TaskState;

    let tasks: Vec<_> = tx.state().node_tasks(node_id).cloned().collect();
    for task in tasks {
        let mut task = Arc::unwrap_or_clone(task);
        let status = task.status.get_or_insert_default();
        if (TaskState::Assigned as i32..=TaskState::Running as i32).contains(&status.state) {
            status.state = TaskState::Orphaned.into();
            tx.update(task)?;
        }
    }
    Ok(())
}
