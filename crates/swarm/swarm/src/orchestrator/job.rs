//! Jobs: services whose tasks run until they complete, a number of times or once on every node.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use raft_store::Error;
use swarm_wire::pb;
use swarm_wire::pb::service_spec::Mode;

use super::global::{is_paused, node_filter};
use super::memory::Memory;
use super::restart::restart;
use super::slots::{Key, is_global};
use super::{scheduled, slots, task};
use crate::ext::{NodeExt, TaskExt};
use crate::pass::Pass;
use crate::task_budget;

/// Each update of the service runs the job again, as a new iteration, unless it has a [schedule](scheduled).
pub fn reconcile(
    memory: &mut Memory,
    pass: &mut Pass,
    service: &Arc<pb::Service>,
) -> Result<(), Error> {
    let state = pass.state().clone();
    let iteration = service.job_status.and_then(|status| status.job_iteration);
    let mut used: BTreeSet<Key> = BTreeSet::new();
    let mut running = 0;
    let mut by_slot = LazyCell::new(|| slots::all(&state, service));
    for (key, tasks) in slots::all(&state, service) {
        if pass.is_full() {
            return Ok(());
        }
        let (tasks, earlier): (Vec<_>, Vec<_>) = tasks
            .into_iter()
            .partition(|task| task.job_iteration == iteration);
        for task in earlier {
            let desired = match task.ended() {
                true => pb::TaskState::Shutdown,
                false => pb::TaskState::Remove,
            };
            pass.set_desired(&task.id, desired)?;
        }
        let unfinished =
            |task: &&Arc<pb::Task>| task.should_run() && task.observed() != pb::TaskState::Complete;
        if let Some(task) = tasks.iter().find(unfinished) {
            let node = state.nodes.get(&task.node_id);
            let evicted = !task.node_id.is_empty() && node.is_none_or(|node| node.evicts(task));
            if evicted && is_global(service) {
                // The node gets a new task when it is back.
                pass.set_desired(&task.id, pb::TaskState::Remove)?;
                continue;
            }
            if evicted || task.ended() {
                restart(&mut memory.starts, pass, service, task, &mut by_slot)?;
            }
            running += 1;
        }
        if !tasks.is_empty() {
            used.insert(key);
        }
    }
    if scheduled::is_held(pass.state(), service) {
        return Ok(());
    }
    let free: Vec<Key> = match service.spec.as_ref().and_then(|spec| spec.mode.as_ref()) {
        Some(Mode::ReplicatedJob(_)) if task_budget::is_exceeded_by(&state, service) => Vec::new(),
        // Docker's CLI expects slots from 0 when it waits for a job.
        Some(Mode::ReplicatedJob(job)) => (0..job.total_completions)
            .map(|slot| (slot, String::new()))
            .filter(|key| !used.contains(key))
            .take(usize::try_from(job.max_concurrent.saturating_sub(running)).unwrap_or(0))
            .collect(),
        _ => {
            let fits = node_filter(service);
            let nodes = state.nodes.values();
            nodes
                .filter(|node| fits(node) && !is_paused(node))
                .map(|node| (0, node.id.clone()))
                .filter(|key| !used.contains(key))
                .collect()
        }
    };
    for (slot, node) in free {
        if pass.is_full() {
            break;
        }
        task::create(pass, service, (slot, &node), pb::TaskState::Complete)?;
    }
    Ok(())
}
