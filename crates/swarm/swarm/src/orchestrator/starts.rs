//! Starts replacement tasks once their restart delay is over and their predecessor has stopped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use raft_store::{Error, State};
use swarm_wire::pb;

use super::restart_policy::delay;
use super::slots::{self, Tasks};
use crate::allocator::attachment_addresses;
use crate::ext::{NodeExt, TaskExt};
use crate::homes;
use crate::pass::{Pass, time};

/// How long a replacement waits for its predecessor to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Tasks whose desired state is READY, and the earliest time to start each.
#[derive(Default)]
pub struct DelayedStarts(BTreeMap<String, SystemTime>);

impl DelayedStarts {
    /// Sets the earliest time to start a task.
    pub fn delay_until(&mut self, task: &str, at: SystemTime) {
        self.0.insert(task.to_owned(), at);
    }

    pub fn forget(&mut self, task: &str) {
        self.0.remove(task);
    }

    /// Whether the task still waits for its start.
    pub fn is_delayed(&self, task: &pb::Task, now: SystemTime) -> bool {
        task.desired_state() == pb::TaskState::Ready
            && self.0.get(&task.id).is_none_or(|at| *at > now)
    }

    /// Starts the service's tasks that are due. Returns when the next one is.
    pub fn run(
        &mut self,
        pass: &mut Pass,
        service: &Arc<pb::Service>,
    ) -> Result<Option<SystemTime>, Error> {
        let state = pass.state().clone();
        let mut next_start: Option<SystemTime> = None;
        for (_, tasks) in slots::all(&state, service) {
            if pass.is_full() {
                break;
            }
            for task in &tasks {
                if task.desired_state() != pb::TaskState::Ready {
                    self.0.remove(&task.id);
                    continue;
                }
                // An earlier leader may have created the task: then its delay began with its last change.
                let begun = task
                    .changed_at()
                    .as_ref()
                    .and_then(time)
                    .unwrap_or(pass.now);
                let at = *self
                    .0
                    .entry(task.id.clone())
                    .or_insert_with(|| (begun + delay(task)).min(pass.now + delay(task)));
                let deadline = at + STOP_TIMEOUT;
                let next = if pass.now < at {
                    at
                } else if waits_for_address(&state, &tasks, task)
                    || waits_for_node(&tasks, task)
                    || tasks.iter().any(|old| homes::precedes(&state, old))
                {
                    continue;
                } else if pass.now < deadline && predecessor_is_stopping(&state, &tasks) {
                    deadline
                } else {
                    let desired = match service.job_status {
                        Some(_) => pb::TaskState::Complete,
                        None => pb::TaskState::Running,
                    };
                    pass.set_desired(&task.id, desired)?;
                    continue;
                };
                next_start = Some(next_start.map_or(next, |start| start.min(next)));
            }
        }
        Ok(next_start)
    }
}

/// Whether another task of the slot is being stopped on a node that is up.
fn predecessor_is_stopping(state: &State, tasks: &Tasks) -> bool {
    tasks.iter().any(|task| is_stopping(state, task))
}

pub fn is_stopping(state: &State, task: &pb::Task) -> bool {
    let node = state.nodes.get(&task.node_id);
    let is_up = node.is_some_and(|node| !node.is_silent());
    !task.should_run() && !task.has_stopped() && is_up
}

/// Whether the new task of a start-first update has no node yet. Until it has one, the old task may
/// turn out to have to stop first.
fn waits_for_node(tasks: &Tasks, new: &pb::Task) -> bool {
    new.observed() < pb::TaskState::Assigned
        && tasks
            .iter()
            .any(|other| other.id != new.id && other.should_run())
}

/// Whether another task of the slot still uses the same fixed address. This may take longer than [`STOP_TIMEOUT`].
fn waits_for_address(state: &State, tasks: &Tasks, new: &pb::Task) -> bool {
    let addresses = attachment_addresses(&new.networks);
    tasks.iter().any(|other| {
        let node = state.nodes.get(&other.node_id);
        let is_held =
            !other.has_stopped() && node.is_some_and(|node| !node.forfeits_addresses(other));
        !other.should_run()
            && is_held
            && !addresses.is_disjoint(&attachment_addresses(&other.networks))
    })
}
