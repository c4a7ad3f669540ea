//! Judges whether a deploy has failed, for the client that waits for it.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use raft_store::State;
use swarm_wire::pb;
use swarm_wire::pb::update_status::UpdateState;

use super::global::{is_paused, node_filter};
use super::slots::{self, Tasks};
use super::task::is_dirty;
use crate::ext::{TaskExt as _, task_name};
use crate::pass::time;

/// How long tasks may crash after a deploy, as they do until their database is up.
const GRACE: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq)]
pub enum Outcome {
    /// The service's own status tells the truth.
    AsStored,
    /// A task has failed, and its successor has yet to prove itself.
    Retrying,
    /// All tasks have done their work, and are not restarted.
    Finished,
    Failed(String),
}

pub(super) fn describe(task: &pb::Task) -> String {
    let status = task.status.clone().unwrap_or_default();
    let cause = if status.err.is_empty() {
        status.message
    } else {
        status.err
    };
    format!("{}: {cause}", task_name(task))
}

/// `sent` is the time of the client's request, and `is_rollback` whether that asked for a rollback.
pub fn outcome(
    state: &State,
    service: &Arc<pb::Service>,
    sent: SystemTime,
    is_rollback: bool,
) -> Outcome {
    let stop = match service.update_status.as_ref().map(pb::UpdateStatus::state) {
        Some(UpdateState::Paused) => "the update has stopped",
        Some(UpdateState::RollbackPaused) => "the rollback has stopped",
        Some(UpdateState::RollbackStarted | UpdateState::RollbackCompleted) if !is_rollback => {
            "the new version has failed, and is rolled back"
        }
        _ => return of_tasks(state, service, sent),
    };
    let tasks = state.service_tasks(&service.id);
    let failed = tasks.filter(|task| has_failed(service, task));
    match failed.max_by_key(|task| slots::order(task)) {
        Some(task) => Outcome::Failed(format!("{stop}: {}", describe(task))),
        None => Outcome::Failed(stop.into()),
    }
}

/// Only a job's task is meant to end by itself.
pub(super) fn has_failed(service: &pb::Service, task: &pb::Task) -> bool {
    match task.observed() {
        pb::TaskState::Failed | pb::TaskState::Rejected => true,
        pb::TaskState::Complete => service.job_status.is_none(),
        _ => false,
    }
}

fn of_tasks(state: &State, service: &Arc<pb::Service>, sent: SystemTime) -> Outcome {
    let mut outcome = Outcome::AsStored;
    let mut finished = Vec::new();
    let fits = node_filter(service);
    for ((_, node), mut tasks) in slots::all(state, service) {
        let node = state.nodes.get(&node);
        if slots::is_global(service) && node.is_none_or(|node| !fits(node) || is_paused(node)) {
            continue;
        }
        tasks.retain(|task| is_new(state, service, task));
        tasks.sort_by_key(|task| slots::order(task));
        let present = tasks.iter().find(|task| task.should_run());
        let failed = Vec::from_iter(tasks.iter().filter(|task| has_failed(service, task)));
        let is_finished = |task: &Arc<pb::Task>| task.observed() == pb::TaskState::Complete;
        finished.push(present.is_none() && tasks.last().is_some_and(is_finished));
        let Some(last) = failed.last() else {
            continue;
        };
        let Some(present) = present else {
            if tasks.last() == Some(last) && !is_finished(last) {
                return Outcome::Failed(format!("a task has failed: {}", describe(last)));
            }
            continue;
        };
        outcome = Outcome::Retrying;
        if present.observed() >= pb::TaskState::Running && !has_failed(service, present) {
            continue;
        }
        let is_late = last.changed_at().as_ref().and_then(time) > Some(sent + GRACE);
        if failed.len() > 1 && is_late && !is_stack_starting(state, service) {
            return Outcome::Failed(format!("its tasks keep failing: {}", describe(last)));
        }
    }
    if service.job_status.is_none() && !finished.is_empty() && !finished.contains(&false) {
        return Outcome::Finished;
    }
    outcome
}

pub(super) fn is_new(state: &State, service: &pb::Service, task: &pb::Task) -> bool {
    let is_present = match service.job_status {
        Some(job) => task.job_iteration == job.job_iteration,
        None => !is_dirty(state, service, task),
    };
    is_present && task.desired_state() != pb::TaskState::Remove
}

/// Whether another service of the stack is on its first way up, as with a slow pull. The failing one may need it.
fn is_stack_starting(state: &State, service: &pb::Service) -> bool {
    let stack = |service: &pb::Service| {
        let labels = &service.spec.as_ref()?.annotations.as_ref()?.labels;
        labels.get("com.docker.stack.namespace").cloned()
    };
    let Some(own) = stack(service) else {
        return false;
    };
    let mut others = state.services.values();
    others.any(|other| {
        let is_starting = |tasks: &Tasks| {
            let new = || tasks.iter().filter(|task| is_new(state, other, task));
            let on_its_way = pb::TaskState::Assigned..pb::TaskState::Running;
            new().any(|task| task.should_run() && on_its_way.contains(&task.observed()))
                && !new().any(|task| has_failed(other, task))
        };
        stack(other).as_ref() == Some(&own) && slots::all(state, other).values().any(is_starting)
    })
}
