//! Falls back to stop-first in a slot whose new task needs what the old task holds: a host port, a
//! reservation, a node's last place for a replica, or a network's last address. Passes over a slot
//! for which the service's other tasks leave no room.

use std::sync::Arc;

use raft_store::{Error, State};
use swarm_wire::pb;

use super::progress::Progress;
use super::starts::is_stopping;
use super::{slots, task};
use crate::ext::TaskExt;
use crate::pass::Pass;

/// Stops the old tasks of at most one slot, whatever the update's parallelism is: start-first
/// promises that the service stays up.
pub fn unblock(
    pass: &mut Pass,
    service: &str,
    progress: &mut Progress,
    mut fits_without: impl FnMut(&pb::Task, &[Arc<pb::Task>]) -> bool,
) -> Result<(), Error> {
    let state = pass.state().clone();
    let Some(service) = state.services.get(service) else {
        return Ok(());
    };
    let waiting: Vec<_> = progress
        .starting()
        .filter_map(|id| state.tasks.get(id))
        .filter(|task| task.should_run() && task.observed() < pb::TaskState::Assigned)
        .collect();
    if waiting.is_empty() || is_advancing(&state, service) {
        return Ok(());
    }
    let mut slots = slots::all(&state, service);
    for new in waiting {
        let key = slots::key(service, new);
        let mut old = slots.remove(&key).unwrap_or_default();
        old.retain(|task| task.id != new.id && task.should_run());
        if old.is_empty() || !fits_without(new, &old) {
            if progress.unplaced.contains(&key) && is_surplus(&state, new, &mut fits_without) {
                progress.active.remove(&key);
                for task in old {
                    pass.set_desired(&task.id, pb::TaskState::Shutdown)?;
                }
            }
            continue;
        }
        tracing::info!(
            service = service.id,
            task = new.id,
            "the new task of an update needs what the old task holds: stopping the old task first"
        );
        for task in old {
            pass.set_desired(&task.id, pb::TaskState::Shutdown)?;
        }
        break;
    }
    Ok(())
}

/// Whether a waiting task would fit in the place of each running task of its service. Only then can
/// the update go on without it: a spec that fits nowhere must not replace the tasks that run.
fn is_surplus(
    state: &State,
    new: &pb::Task,
    mut fits_without: impl FnMut(&pb::Task, &[Arc<pb::Task>]) -> bool,
) -> bool {
    let mut running = state
        .service_tasks(&new.service_id)
        .filter(|task| task.should_run() && task.observed() == pb::TaskState::Running)
        .peekable();
    running.peek().is_some() && running.all(|task| fits_without(new, std::slice::from_ref(task)))
}

/// Whether a task is stopping, or an updated task is starting. Either may make room for the waiting
/// tasks, and its slot may be out of service.
fn is_advancing(state: &State, service: &pb::Service) -> bool {
    state.service_tasks(&service.id).any(|task| {
        let is_starting = task.should_run()
            && task.observed() >= pb::TaskState::Assigned
            && task.observed() != pb::TaskState::Running;
        is_stopping(state, task) || is_starting && !task::is_dirty(state, service, task)
    })
}
