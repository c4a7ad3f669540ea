//! Says what keeps a service from running as its spec asks, for the live map.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use engine_types::overview::{Condition, Kind};
use raft_store::State;
use swarm_wire::pb;
use swarm_wire::pb::update_status::UpdateState;

use super::global::{is_paused, node_filter};
use super::outcome::{describe, has_failed, is_new};
use super::scheduled::last_run;
use super::slots::{self, Tasks};
use crate::ext::{TaskExt as _, task_name};
use crate::homes;
use crate::pass::time;

/// A crash counts for this long after its task was replaced, so that a loop of crashes is shown without gaps.
const RECENT: Duration = Duration::from_secs(30);

/// Returns at most one condition of each kind, the most serious first.
pub fn conditions(state: &State, service: &Arc<pb::Service>, now: SystemTime) -> Vec<Condition> {
    let mut all = Vec::new();
    let mut add = |kind, text| all.push(Condition { kind, text });
    if let Some(text) = failed_deploy(state, service) {
        add(Kind::FailedDeploy, text);
    }
    if let Some(run) = last_run(state, service, now) {
        if let Some(text) = run.failure {
            add(Kind::FailedJob, text);
        } else if run.is_next_missed {
            add(Kind::FailedJob, "its next run is overdue".into());
        }
    }
    let fits = node_filter(service);
    if slots::is_global(service) && !state.nodes.values().any(|node| fits(node)) {
        add(Kind::Waiting, "no node meets its constraints".into());
    }
    for ((_, node), mut tasks) in slots::all(state, service) {
        let node = state.nodes.get(&node);
        if slots::is_global(service) && node.is_none_or(|node| !fits(node) || is_paused(node)) {
            continue;
        }
        tasks.retain(|task| task.desired_state() != pb::TaskState::Remove);
        tasks.sort_by_key(|task| slots::order(task));
        if let Some(task) = tasks.iter().rfind(|task| task.should_run()) {
            if let Some(node) = homes::moving_to(state, task) {
                let name = task_name(task);
                add(Kind::Moving, format!("{name} moves to node {node}"));
            } else if let Some(text) = obstacle(state, task) {
                add(Kind::Waiting, format!("{}: {text}", task_name(task)));
            }
        }
        if let Some((kind, task)) = failure(state, service, tasks, now) {
            add(kind, describe(&task));
        }
    }
    all.sort_by_key(|condition| condition.kind);
    all.dedup_by_key(|condition| condition.kind);
    all
}

/// A rollback that a user has asked for is no failure: no task has failed since it began.
fn failed_deploy(state: &State, service: &pb::Service) -> Option<String> {
    let status = service.update_status.as_ref()?;
    let began = status.started_at.as_ref().and_then(time);
    let failed = state
        .service_tasks(&service.id)
        .filter(|task| has_failed(service, task) && ended_at(task) >= began);
    let last = |task: Option<&Arc<pb::Task>>| task.map(|task| describe(task));
    match status.state() {
        UpdateState::Paused | UpdateState::RollbackPaused => {
            let cause = last(failed.max_by_key(|task| slots::order(task)));
            let cause = cause.unwrap_or_else(|| status.message.clone());
            Some(format!("the update has stopped: {cause}"))
        }
        UpdateState::RollbackStarted | UpdateState::RollbackCompleted => {
            let of_new_version = failed.filter(|task| !is_new(state, service, task));
            let cause = last(of_new_version.max_by_key(|task| slots::order(task)))?;
            Some(format!("the new version is rolled back: {cause}"))
        }
        _ => None,
    }
}

fn ended_at(task: &pb::Task) -> Option<SystemTime> {
    task.changed_at().as_ref().and_then(time)
}

/// Why a task that should run does not.
fn obstacle(state: &State, task: &pb::Task) -> Option<String> {
    let is_running = task.observed() >= pb::TaskState::Running;
    if is_running && !homes::is_waiting(state, task) {
        return None;
    }
    let error = task.status.as_ref().map(|status| status.err.clone());
    let error = error.filter(|error| !error.is_empty());
    error.or_else(|| homes::remark(state, task))
}

/// The last of a slot's sorted tasks that has failed, unless a later one has made up for that.
fn failure(
    state: &State,
    service: &pb::Service,
    mut tasks: Tasks,
    now: SystemTime,
) -> Option<(Kind, Arc<pb::Task>)> {
    tasks.retain(|task| is_new(state, service, task));
    let failed = tasks
        .iter()
        .rfind(|task| has_failed(service, task))?
        .clone();
    if service.job_status.is_some() {
        let is_complete = |task: &Arc<pb::Task>| task.observed() == pb::TaskState::Complete;
        return (!tasks.iter().any(is_complete)).then_some((Kind::FailedJob, failed));
    }
    let present = tasks
        .iter()
        .rfind(|task| task.should_run() && !task.ended());
    let is_running = present.is_some_and(|task| task.observed() == pb::TaskState::Running);
    if is_running && ended_at(&failed).is_none_or(|at| at + RECENT < now) {
        return None;
    }
    if present.is_none() && failed.observed() == pb::TaskState::Complete {
        return Some((Kind::Finished, failed));
    }
    Some((Kind::Failing, failed))
}
