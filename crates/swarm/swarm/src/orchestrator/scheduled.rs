//! Runs a job on its schedule.
//!
//! A run is one of the job's iterations, and the iteration 0 is none. Its number and its time change in one write, so a new leader
//! neither repeats nor skips a run. One that cannot begin in time begins as soon as it can, once.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use raft_store::{Error, State};
use swarm_wire::pb;

use super::memory::Memory;
use super::outcome::describe;
use super::slots;
use super::starts::is_stopping;
use crate::ext::TaskExt as _;
use crate::pass::{Pass, time};
use crate::schedule::{self, Schedule};

/// A run that has not begun this long after its time counts as missed.
const LATE: Duration = Duration::from_secs(60);

/// The result of a scheduled job's latest run, and the time of the next.
pub struct Run {
    pub began: Option<SystemTime>,
    pub next: Option<SystemTime>,
    pub failure: Option<String>,
    /// The next run is overdue, mostly because this one has not ended.
    pub is_next_missed: bool,
}

fn schedule_of(service: &pb::Service) -> Option<&str> {
    schedule::text(service.spec.as_ref()?)
}

fn iteration(service: &pb::Service) -> u64 {
    let iteration = service.job_status.and_then(|status| status.job_iteration);
    iteration.map_or(0, |version| version.index)
}

fn last_time(service: &pb::Service) -> Option<SystemTime> {
    time(&service.job_status?.last_execution?)
}

fn next_time(service: &pb::Service) -> Option<SystemTime> {
    let schedule = Schedule::parse(schedule_of(service)?).ok()?;
    schedule.next(last_time(service)?)
}

/// Whether a scheduled job creates no task now: before its first run, and while tasks of an earlier one stop.
pub fn is_held(state: &State, service: &pb::Service) -> bool {
    let mut tasks = state.service_tasks(&service.id);
    schedule_of(service).is_some()
        && (iteration(service) == 0 || tasks.any(|task| is_stopping(state, task)))
}

/// Begins the next run if its time has come and the last one has ended.
pub fn run_if_due(
    memory: &mut Memory,
    pass: &mut Pass,
    service: &pb::Service,
) -> Result<(), Error> {
    let Some(next) = next_time(service) else {
        return Ok(());
    };
    if pass.now < next {
        memory.set_next_run(&service.id, Some(next));
        return Ok(());
    }
    let state = pass.state();
    let is_at_work = |task: &Arc<pb::Task>| {
        task.should_run() && task.observed() != pb::TaskState::Complete || is_stopping(state, task)
    };
    if pass.is_full() || state.service_tasks(&service.id).any(is_at_work) {
        return Ok(());
    }
    let mut new = pb::Service::clone(&state.services[&*service.id]);
    new.job_status = Some(pb::JobStatus {
        job_iteration: Some(pb::Version {
            index: iteration(service) + 1,
        }),
        last_execution: Some(pass.now.into()),
    });
    pass.update(new)
}

/// Returns `None` for a service without a schedule.
pub fn last_run(state: &State, service: &Arc<pb::Service>, now: SystemTime) -> Option<Run> {
    let mut failure = Schedule::parse(schedule_of(service)?).err();
    let present = service.job_status?.job_iteration;
    let mut began = None;
    for (_, mut tasks) in slots::all(state, service) {
        tasks.retain(|task| task.job_iteration == present);
        let created = tasks
            .iter()
            .filter_map(|task| time(&task.meta?.created_at?));
        began = created.chain(began).min();
        let is_complete = |task: &Arc<pb::Task>| task.observed() == pb::TaskState::Complete;
        if !tasks.iter().any(is_complete) {
            let ended = tasks.iter().filter(|task| task.ended());
            let last = ended.max_by_key(|task| slots::order(task));
            failure = failure.or(last.map(|task| describe(task)));
        }
    }
    let next = next_time(service);
    Some(Run {
        began,
        next,
        failure,
        is_next_missed: next.is_some_and(|next| next + LATE < now),
    })
}
