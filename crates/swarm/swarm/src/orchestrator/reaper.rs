//! Removes old tasks.

use std::sync::Arc;

use raft_store::{Error, Kind, State};
use swarm_wire::pb;

use super::slots;
use crate::ext::{ServiceExt, TaskExt};
use crate::pass::Pass;

/// Number of tasks that are kept for each slot, unless the cluster's spec sets another.
const DEFAULT_HISTORY: i64 = 5;
/// No setting keeps more, so a task that fails for ever does not fill the managers' memory.
const MAX_HISTORY: usize = 1000;

/// Stops the tasks of a removed service, and removes those that have stopped. Tasks on a node that is down keep their addresses
/// until the node is back or removed, since their containers may still be running.
pub fn reap_removed_service(pass: &mut Pass, service: &str) -> Result<(), Error> {
    let state = pass.state().clone();
    for task in state.service_tasks(service) {
        if pass.is_full() {
            break;
        }
        pass.set_desired(&task.id, pb::TaskState::Remove)?;
        remove_if_stopped(pass, &task.id)?;
    }
    Ok(())
}

/// Removes a task that belongs to no service: an orphaned task, or the attachment of a standalone container that has ended.
pub fn reap_task_without_service(pass: &mut Pass, id: &str) -> Result<(), Error> {
    let state = pass.state();
    let is_old = |task: &Arc<pb::Task>| {
        task.observed() >= pb::TaskState::Orphaned || task.is_attachment() && task.ended()
    };
    match state.tasks.get(id).is_some_and(is_old) {
        true => pass.tx.remove(Kind::Task, id),
        false => remove_if_stopped(pass, id),
    }
}

fn remove_if_stopped(pass: &mut Pass, id: &str) -> Result<(), Error> {
    let Some(task) = pass.state().tasks.get(id) else {
        return Ok(());
    };
    match task.desired_state() == pb::TaskState::Remove && task.has_stopped() {
        true => pass.tx.remove(Kind::Task, id),
        false => Ok(()),
    }
}

/// Removes old tasks of each slot. Keeps the newest ones and those that still run.
pub fn reap_history(pass: &mut Pass, service: &Arc<pb::Service>) -> Result<(), Error> {
    let state = pass.state().clone();
    let limit = history_limit(&state, service);
    for (_, mut tasks) in slots::all(&state, service) {
        tasks.sort_by_key(|task| slots::order(task));
        let mut surplus = tasks.len().saturating_sub(limit);
        for task in tasks {
            if pass.is_full() {
                return Ok(());
            }
            if task.desired_state() == pb::TaskState::Remove {
                remove_if_stopped(pass, &task.id)?;
            } else if surplus > 0 && task.has_stopped() && !task.should_run() {
                pass.tx.remove(Kind::Task, &task.id)?;
                surplus -= 1;
            }
        }
    }
    Ok(())
}

/// Returns how many tasks of a slot to keep. A restart policy with a maximum number of attempts needs one more than that, to count them.
pub fn history_limit(state: &State, service: &pb::Service) -> usize {
    let policy = service.task_spec().and_then(|spec| spec.restart.as_ref());
    let limit = if let Some(policy) = policy.filter(|policy| policy.max_attempts > 0) {
        usize::try_from(policy.max_attempts.saturating_add(1))
    } else {
        let cluster = state.clusters.values().next();
        let settings = cluster.and_then(|cluster| cluster.spec.as_ref()?.orchestration.as_ref());
        // A negative limit asks for all tasks.
        usize::try_from(settings.map_or(DEFAULT_HISTORY, |own| own.task_history_retention_limit))
    };
    limit.map_or(MAX_HISTORY, |limit| limit.min(MAX_HISTORY))
}
