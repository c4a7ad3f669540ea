//! Replicated services: a number of tasks on any nodes.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use raft_store::Error;
use swarm_wire::pb;
use swarm_wire::pb::service_spec::Mode;

use super::memory::Memory;
use super::restart::restart;
use super::slots::{Key, Tasks};
use super::{handover, restart_policy, slots, task, update};
use crate::allocator::reserved_addresses;
use crate::ext::{NodeExt, TaskExt};
use crate::pass::Pass;
use crate::{homes, task_budget};

pub fn reconcile(
    memory: &mut Memory,
    pass: &mut Pass,
    service: &Arc<pb::Service>,
) -> Result<(), Error> {
    let state = pass.state().clone();
    let atlas = homes::Atlas::new(&state);
    let mut by_slot = LazyCell::new(|| slots::all(&state, service));
    for task in state
        .service_tasks(&service.id)
        .filter(|task| task.should_run())
    {
        if pass.is_full() {
            return Ok(());
        }
        if handover::is_leaving(&state, &atlas, service, task) {
            let slot = &by_slot[&slots::key(service, task)];
            handover::advance(memory, pass, service, task, slot)?;
            continue;
        }
        let node = state.nodes.get(&task.node_id);
        let evicted = !task.node_id.is_empty()
            && node.is_none_or(|node| node.evicts(task) && !atlas.outlasts_outage(task, node));
        if task.ended() || evicted {
            restart(&mut memory.starts, pass, service, task, &mut by_slot)?;
        } else if atlas.must_follow(task) {
            // The restart policy does not apply, because the task has not ended by itself.
            pass.set_desired(&task.id, pb::TaskState::Shutdown)?;
            replace_soon(memory, pass, service, task.slot)?;
        } else if let Some(node) = node {
            restart_policy::note_outage(pass, task, node)?;
        }
    }

    let replicas = match service.spec.as_ref().and_then(|spec| spec.mode.as_ref()) {
        Some(Mode::Replicated(mode)) => usize::try_from(mode.replicas).unwrap_or(usize::MAX),
        _ => return Ok(()),
    };
    let mut slots = slots::sort(pass.state(), service);
    let has_addresses = !reserved_addresses(service.as_ref()).is_empty();
    // A single replica may have had its data in another slot than the first.
    let mut with_data = BTreeMap::new();
    if !has_addresses && slots.live.len() != replicas {
        with_data = homes::slots_with_data(&state, service);
    }
    let superfluous = if has_addresses {
        // Each slot has its address: keep slots 1 to n.
        above(&slots.live, replicas)
    } else {
        // The slots with data stay, and of those the first ones.
        let mut others = slots.live.clone();
        let kept =
            Vec::from_iter(others.extract_if(.., |(slot, _), _| with_data.contains_key(slot)));
        let mut keys = superfluous(&others, replicas.saturating_sub(kept.len()));
        keys.extend(kept.into_iter().skip(replicas).map(|(key, _)| key));
        keys
    };
    for key in superfluous {
        if pass.is_full() {
            return Ok(());
        }
        for task in slots.live.remove(&key).into_iter().flatten() {
            pass.set_desired(&task.id, pb::TaskState::Remove)?;
        }
    }
    let missing = replicas.saturating_sub(slots.live.len());
    let free: Vec<u64> = if task_budget::is_exceeded_by(&state, service) {
        vacated(&slots.dead).take(missing).collect()
    } else {
        let others = (1..).filter(|slot| !with_data.contains_key(slot));
        let all = with_data.keys().copied().chain(others);
        let free = all.filter(|slot| !slots.live.contains_key(&(*slot, String::new())));
        free.take(missing).collect()
    };
    for slot in free {
        if pass.is_full() {
            return Ok(());
        }
        let old = slots
            .dead
            .remove(&(slot, String::new()))
            .unwrap_or_default();
        if old.iter().any(|old| homes::precedes(&state, old)) {
            replace_soon(memory, pass, service, slot)?;
        } else {
            task::create(pass, service, (slot, ""), pb::TaskState::Running)?;
        }
    }
    for task in slots.dead.into_values().flatten() {
        if pass.is_full() {
            return Ok(());
        }
        pass.set_desired(&task.id, pb::TaskState::Remove)?;
    }
    // A slot with two tasks would begin an update.
    for tasks in slots.live.values_mut() {
        tasks.retain(|task| !handover::is_leaving(&state, &atlas, service, task));
    }
    update::run(memory, pass, service, &slots.live)
}

/// Returns the slots that have lost their task, other than by scaling down.
fn vacated(dead: &BTreeMap<Key, Tasks>) -> impl Iterator<Item = u64> {
    let is_removed = |task: &Arc<pb::Task>| task.desired_state() == pb::TaskState::Remove;
    dead.iter()
        .filter(move |(_, tasks)| !tasks.iter().any(is_removed))
        .map(|((slot, _), _)| *slot)
}

/// Creates a task that starts as soon as its predecessor has stopped.
fn replace_soon(
    memory: &mut Memory,
    pass: &mut Pass,
    service: &pb::Service,
    slot: u64,
) -> Result<(), Error> {
    let id = task::create(pass, service, (slot, ""), pb::TaskState::Ready)?;
    memory.starts.delay_until(&id, pass.now);
    Ok(())
}

/// Returns the slots with numbers above that of the last replica.
fn above(slots: &BTreeMap<Key, Tasks>, replicas: usize) -> Vec<Key> {
    let above = |(slot, _): &&Key| usize::try_from(*slot).is_ok_and(|slot| slot > replicas);
    slots.keys().filter(above).cloned().collect()
}

/// Chooses the slots to remove when there are too many: first those on the nodes with the most of them, then those that are not
/// running, then those with the highest numbers.
fn superfluous(slots: &BTreeMap<Key, Tasks>, replicas: usize) -> Vec<Key> {
    let is_running = |tasks: &Tasks| tasks.iter().any(|t| t.observed() == pb::TaskState::Running);
    let mut ordered: Vec<_> = slots.iter().collect();
    ordered.sort_by_key(|(key, tasks)| (!is_running(tasks), *key));
    let mut on_node: BTreeMap<&str, usize> = BTreeMap::new();
    let mut counted: Vec<_> = ordered
        .into_iter()
        .map(|(key, tasks)| match tasks.as_slice() {
            [task] if !task.node_id.is_empty() => {
                let count = on_node.entry(&task.node_id).or_default();
                *count += 1;
                (*count, key)
            }
            _ => (usize::MAX, key),
        })
        .collect();
    counted.sort_by_key(|(count, _)| *count);
    counted
        .into_iter()
        .skip(replicas)
        .map(|(_, key)| key.clone())
        .collect()
}
