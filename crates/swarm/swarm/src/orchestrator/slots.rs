//! Slots of a service: a replica has a number, a global task has a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_store::State;
use swarm_wire::pb;
use swarm_wire::pb::service_spec::Mode;

use super::restart_policy::should_restart;
use crate::ext::TaskExt;

/// Slot number and node id, of which one is always empty.
pub type Key = (u64, String);

pub type Tasks = Vec<Arc<pb::Task>>;

/// A service's slots.
#[derive(Default)]
pub struct Slots {
    /// Slots in use, with the tasks that should run. A slot whose last task has ended for good also counts as used, with that task.
    pub live: BTreeMap<Key, Tasks>,
    /// Slots with old tasks only.
    pub dead: BTreeMap<Key, Tasks>,
}

pub fn is_global(service: &pb::Service) -> bool {
    let mode = service.spec.as_ref().and_then(|spec| spec.mode.as_ref());
    matches!(mode, Some(Mode::Global(_) | Mode::GlobalJob(_)))
}

pub fn key(service: &Arc<pb::Service>, task: &pb::Task) -> Key {
    match is_global(service) {
        true => (0, task.node_id.clone()),
        false => (task.slot, String::new()),
    }
}

/// Returns all tasks of a service by slot.
pub fn all(state: &State, service: &Arc<pb::Service>) -> BTreeMap<Key, Tasks> {
    let mut slots: BTreeMap<Key, Tasks> = BTreeMap::new();
    for task in state.service_tasks(&service.id) {
        slots
            .entry(key(service, task))
            .or_default()
            .push(task.clone());
    }
    slots
}

/// Sorts a service's slots into used and unused ones.
pub fn sort(state: &State, service: &Arc<pb::Service>) -> Slots {
    let rolling_back = service
        .update_status
        .as_ref()
        .is_some_and(|status| status.state() == pb::update_status::UpdateState::RollbackStarted);
    let mut slots = Slots::default();
    for (key, tasks) in all(state, service) {
        let should_run: Tasks = tasks
            .iter()
            .filter(|task| task.should_run())
            .cloned()
            .collect();
        if !should_run.is_empty() {
            slots.live.insert(key, should_run);
            continue;
        }
        // Updates also replace tasks that have ended for good, except during a rollback, which has to converge.
        let last = tasks.iter().max_by_key(|task| order(task)).cloned();
        let ended = last.filter(|last| {
            !rolling_back
                && last.desired_state() != pb::TaskState::Remove
                && !should_restart(&tasks, last)
        });
        match ended {
            Some(last) => slots.live.insert(key, vec![last]),
            None => slots.dead.insert(key, tasks),
        };
    }
    slots
}

/// Sort key: when the task has reached its state.
pub fn order(task: &pb::Task) -> (i64, i32) {
    task.changed_at()
        .map_or((0, 0), |at| (at.seconds, at.nanos))
}
