//! Finds the nodes that a commit concerns, and wakes their streams. The others do not notice it.

use std::sync::Arc;

use raft_store::{Change, Object, Store};
use swarm_wire::pb;
use tokio::sync::broadcast::error::RecvError;

use super::sessions::Sessions;
use crate::ext::TaskExt;
use crate::leader::background::Background;

pub async fn run(store: Store, sessions: &Sessions, background: Background) {
    let mut commits = store.watch();
    // A stream may have read the store before this task got to run.
    sessions.wake_all();
    while let Some(commit) = background.until_stopping(commits.recv()).await {
        match commit {
            Ok(commit) => {
                for change in &commit.changes {
                    wake(sessions, change);
                }
            }
            Err(RecvError::Lagged(_)) => sessions.wake_all(),
            Err(RecvError::Closed) => return,
        }
    }
}

fn wake(sessions: &Sessions, change: &Change) {
    if let Change::Updated {
        old: Object::Task(old),
        new: Object::Task(new),
    } = change
    {
        if old.node_id == new.node_id && is_unchanged(old, new) {
            return;
        }
        sessions.wake(&old.node_id);
    }
    match change.object() {
        Object::Task(task) => sessions.wake(&task.node_id),
        Object::Node(node) => sessions.wake(&node.id),
        // Every session message contains parts of the cluster. A task may wait for its secret or config.
        Object::Cluster(_) | Object::Secret(_) | Object::Config(_) => sessions.wake_all(),
        _ => {}
    }
}

/// Whether nothing has changed for the node. It reports the states after ASSIGNED itself, so these do not count.
fn is_unchanged(old: &Arc<pb::Task>, new: &Arc<pb::Task>) -> bool {
    Arc::ptr_eq(old, new)
        || new.observed() > pb::TaskState::Assigned && without_status(old) == without_status(new)
}

/// Returns all fields but the status and `meta`, to compare them.
fn without_status(task: &pb::Task) -> impl PartialEq + '_ {
    let pb::Task {
        meta: _,
        status: _,
        id,
        spec,
        spec_version,
        service_id,
        slot,
        node_id,
        annotations,
        service_annotations,
        desired_state,
        networks,
        endpoint,
        log_driver,
        assigned_generic_resources,
        job_iteration,
        volumes,
    } = task;
    let assigned = (id, node_id, slot, desired_state, networks, endpoint);
    let names = (service_id, annotations, service_annotations);
    let resources = (log_driver, assigned_generic_resources, volumes);
    (
        assigned,
        names,
        resources,
        spec,
        spec_version,
        job_iteration,
    )
}
