//! Rolling updates: replaces the tasks of a service by tasks with the new spec, a few slots at a time, and watches for failures.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raft_store::{Error, State};
use swarm_wire::pb;
use swarm_wire::pb::update_config::{FailureAction, UpdateOrder};
use swarm_wire::pb::update_status::UpdateState;

use super::memory::Memory;
use super::progress::{Active, Progress};
use super::slots::{Key, Tasks};
use super::task;
use crate::control::check_rollback;
use crate::ext::TaskExt;
use crate::homes;
use crate::pass::{Pass, duration};

const DEFAULT_MONITOR: Duration = Duration::from_secs(5);

/// Begins or continues the update of a service, if one of its slots needs it.
pub fn run(
    memory: &mut Memory,
    pass: &mut Pass,
    service: &Arc<pb::Service>,
    slots: &BTreeMap<Key, Tasks>,
) -> Result<(), Error> {
    let state = pass.state().clone();
    let status = service.update_status.as_ref().map(pb::UpdateStatus::state);
    if matches!(
        status,
        Some(UpdateState::Paused | UpdateState::RollbackPaused)
    ) {
        memory.updates.remove(&service.id);
        return Ok(());
    }
    let dirty: BTreeSet<&Key> = slots
        .iter()
        .filter(|(_, tasks)| is_dirty(&state, service, tasks))
        .map(|(key, _)| key)
        .collect();
    let continues = memory.updates.get(&service.id).is_some_and(|progress| {
        let new_slots = dirty.iter().any(|key| !progress.started.contains(*key));
        progress.version == service.spec_version && !(progress.finished && new_slots)
    });
    if !continues {
        memory.updates.remove(&service.id);
        let mut progress = Progress::new(service, dirty.len());
        if status == Some(UpdateState::Updating) {
            progress.resume(&state, service, &dirty);
        }
        if progress.total == 0 {
            return complete(pass, service);
        }
        begin(pass, service)?;
        memory.updates.insert(service.id.clone(), progress);
    }
    let rolling_back = status == Some(UpdateState::RollbackStarted);
    let spec = service.spec.as_ref();
    let config = spec.and_then(|spec| match rolling_back {
        true => spec.rollback,
        false => spec.update,
    });
    let config = config.unwrap_or(pb::UpdateConfig {
        parallelism: 1,
        ..Default::default()
    });
    advance(memory, pass, service, slots, &dirty, &config)
}

fn advance(
    memory: &mut Memory,
    pass: &mut Pass,
    service: &Arc<pb::Service>,
    slots: &BTreeMap<Key, Tasks>,
    dirty: &BTreeSet<&Key>,
    config: &pb::UpdateConfig,
) -> Result<(), Error> {
    let Some(progress) = memory.updates.get_mut(&service.id) else {
        return Ok(());
    };
    let state = pass.state().clone();
    let delay = config.delay.as_ref().map_or(Duration::ZERO, duration);
    let monitor = config.monitor.as_ref().map_or(DEFAULT_MONITOR, duration);
    stop_replaced_tasks(pass, service, slots)?;
    let failed = progress.check_tasks(&state, pass.now, monitor);
    if let Some(task) = failed
        && progress.too_many_failures(config)
        && config.failure_action() != FailureAction::Continue
    {
        memory.updates.remove(&service.id);
        return fail(pass, service, config.failure_action(), &task);
    }
    if progress.finished {
        return Ok(());
    }
    progress.finish_slots(&state, pass.now, delay, slots);
    let parallelism = match usize::try_from(config.parallelism) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(parallelism) => parallelism,
    };
    for key in dirty {
        if pass.is_full() {
            return Ok(());
        }
        if progress.active.len() >= parallelism {
            break;
        }
        let (Some(tasks), false) = (slots.get(*key), progress.has_started(key)) else {
            continue;
        };
        progress.started.insert((*key).clone());
        if tasks.iter().all(|t| t.observed() < pb::TaskState::Assigned) {
            progress.unplaced.insert((*key).clone());
        }
        let starting = update_slot(pass, service, key, tasks, config.order())?;
        if let Some((task, created)) = starting {
            if created {
                progress.created.insert(task.clone(), None);
                memory.starts.delay_until(&task, pass.now);
            }
            let active = Active::Starting(task);
            progress.active.insert((*key).clone(), active);
        } else if !delay.is_zero() {
            let active = Active::Delay(pass.now + delay);
            progress.active.insert((*key).clone(), active);
        }
    }
    let mut next_run = progress.next_delay_end();
    if progress.active.is_empty() {
        // Monitor the last tasks for longer than the delay.
        let monitor = if delay >= monitor {
            delay + Duration::from_secs(1)
        } else {
            monitor
        };
        let until = *progress.watched_until.get_or_insert(pass.now + monitor);
        if until <= pass.now {
            progress.finished = true;
            complete(pass, service)?;
        } else {
            next_run = Some(until);
        }
    }
    memory.set_next_run(&service.id, next_run);
    Ok(())
}

fn is_dirty(state: &State, service: &pb::Service, tasks: &Tasks) -> bool {
    tasks.len() > 1 || tasks.iter().any(|t| task::is_dirty(state, service, t))
}

/// Shuts down the other tasks of each slot in which a task with the new spec is running.
fn stop_replaced_tasks(
    pass: &mut Pass,
    service: &pb::Service,
    slots: &BTreeMap<Key, Tasks>,
) -> Result<(), Error> {
    for tasks in slots.values().filter(|tasks| tasks.len() > 1) {
        if pass.is_full() {
            break;
        }
        let state = pass.state();
        let is_updated = |t: &&Arc<pb::Task>| {
            t.observed() == pb::TaskState::Running && !task::is_dirty(state, service, t)
        };
        let Some(keep) = tasks.iter().find(is_updated).map(|task| task.id.clone()) else {
            continue;
        };
        for other in tasks.iter().filter(|task| task.id != keep) {
            pass.set_desired(&other.id, pb::TaskState::Shutdown)?;
        }
    }
    Ok(())
}

/// Begins to update a slot. Returns the task that has to start, if any, and whether it was created now.
fn update_slot(
    pass: &mut Pass,
    service: &pb::Service,
    key: &Key,
    tasks: &Tasks,
    order: UpdateOrder,
) -> Result<Option<(String, bool)>, Error> {
    let state = pass.state();
    let clean = tasks
        .iter()
        .filter(|t| t.should_run() && !task::is_dirty(state, service, t));
    let existing = clean.max_by_key(|task| task.desired_state()).cloned();
    let stop_first = order == UpdateOrder::StopFirst
        || tasks.iter().any(|old| homes::is_single_writer(state, old));
    let (id, created) = match &existing {
        Some(task) => (task.id.clone(), false),
        None => {
            let slot = (key.0, key.1.as_str());
            (
                task::create(pass, service, slot, pb::TaskState::Ready)?,
                true,
            )
        }
    };
    if stop_first {
        for other in tasks.iter().filter(|task| task.id != id) {
            pass.set_desired(&other.id, pb::TaskState::Shutdown)?;
        }
    }
    let is_running = existing.is_some_and(|task| task.observed() >= pb::TaskState::Running);
    Ok((!is_running).then_some((id, created)))
}

fn begin(pass: &mut Pass, service: &pb::Service) -> Result<(), Error> {
    let started_at = Some(pass.now.into());
    change(pass, service, |service| {
        service.update_status.get_or_insert(pb::UpdateStatus {
            state: UpdateState::Updating.into(),
            message: "update in progress".into(),
            started_at,
            completed_at: None,
        });
    })
}

fn complete(pass: &mut Pass, service: &pb::Service) -> Result<(), Error> {
    let now = pass.now.into();
    change(pass, service, |service| {
        let Some(status) = &mut service.update_status else {
            return;
        };
        let (state, message) = match status.state() {
            UpdateState::Updating => (UpdateState::Completed, "update completed"),
            UpdateState::RollbackStarted => (UpdateState::RollbackCompleted, "rollback completed"),
            _ => return,
        };
        status.set_state(state);
        status.message = message.into();
        status.completed_at = Some(now);
    })
}

fn fail(
    pass: &mut Pass,
    service: &pb::Service,
    action: FailureAction,
    task: &str,
) -> Result<(), Error> {
    let mut because = format!("due to failure or early termination of task {task}");
    let mut action = action;
    if action == FailureAction::Rollback
        && let Some(previous) = &service.previous_spec
        && let Err(missing) = check_rollback(pass.state(), previous)
    {
        action = FailureAction::Pause;
        because += &format!(", and cannot be rolled back: {missing}");
    }
    change(pass, service, |service| {
        let previous = service.previous_spec.take();
        let status = service.update_status.get_or_insert_default();
        match (status.state(), action, previous) {
            // A failed rollback is paused, not rolled back.
            (UpdateState::RollbackStarted, _, previous) => {
                status.set_state(UpdateState::RollbackPaused);
                status.message = format!("rollback paused {because}");
                service.previous_spec = previous;
            }
            (_, FailureAction::Rollback, Some(previous)) => {
                status.set_state(UpdateState::RollbackStarted);
                status.message = format!("update rolled back {because}");
                service.spec = Some(previous);
                service.spec_version = service.previous_spec_version.take();
            }
            (_, _, previous) => {
                status.set_state(UpdateState::Paused);
                status.message = format!("update paused {because}");
                service.previous_spec = previous;
            }
        }
    })
}

/// Changes the stored service, which this pass may have changed before.
fn change(
    pass: &mut Pass,
    service: &pb::Service,
    f: impl FnOnce(&mut pb::Service),
) -> Result<(), Error> {
    let Some(current) = pass.state().services.get(&service.id) else {
        return Ok(());
    };
    let mut new = current.as_ref().clone();
    f(&mut new);
    if new == **current {
        return Ok(());
    }
    pass.update(new)
}
