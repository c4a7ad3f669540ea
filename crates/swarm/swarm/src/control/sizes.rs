//! Refuses a request that makes an object too large to store or to deliver, or asks for too many tasks.
//!
//! What is stored beyond a limit already can still be updated, as long as it hardly grows.

use prost::Message;
use raft_store::limits::MAX_ENTRY;
use raft_store::{Change, Object, State, Tx};
use swarm_wire::pb;
use swarm_wire::pb::service_spec::Mode;

use super::refusal::Refusal;
use crate::limits::max_spec;
use crate::scheduler::MAX_PREFERENCES;
use crate::task_budget::{Demand, PER_SERVICE, PER_SWARM, spec_size, task_size};

/// An ordinary update, such as to another image, may add this many bytes to a spec that is too large already.
const SLACK: usize = 4 << 10;

/// Checks all that a transaction has changed since `before`.
pub fn check(before: &State, tx: &Tx) -> Result<(), Refusal> {
    for change in before.diff(tx.state()) {
        let old = match &change {
            Change::Created(_) => None,
            Change::Updated { old, .. } => Some(old),
            Change::Removed(_) => continue,
        };
        let new = change.object();
        let limit = match new {
            // They have no second version, and an external store says itself what it takes.
            Object::Secret(_) | Object::Config(_) | Object::Resource(_) => MAX_ENTRY,
            _ => max_spec(tx.max_entry()),
        };
        check_size("the spec", old.map_or(0, size), size(new), limit)?;
        if let Some(spec) = service_spec(new) {
            let old = old.and_then(service_spec);
            check_service(tx, old, spec)?;
        }
    }
    Ok(())
}

/// Returns the size of the part of an object that a client chooses.
fn size(object: &Object) -> usize {
    match object {
        Object::Service(service) => service.spec.as_ref().map_or(0, spec_size),
        Object::Node(node) => node.spec.as_ref().map_or(0, Message::encoded_len),
        Object::Network(network) => network.spec.as_ref().map_or(0, Message::encoded_len),
        Object::Cluster(cluster) => cluster.spec.as_ref().map_or(0, Message::encoded_len),
        Object::Task(_) => 0,
        other => other.encoded_len(),
    }
}

fn service_spec(object: &Object) -> Option<&pb::ServiceSpec> {
    match object {
        Object::Service(service) => service.spec.as_ref(),
        _ => None,
    }
}

fn check_size(what: &str, old: usize, new: usize, limit: usize) -> Result<(), Refusal> {
    let allowed = if old > limit { old + SLACK } else { limit };
    if new > allowed {
        return Err(Refusal::invalid(format!(
            "{what} is too large: it takes {new} bytes, and the limit is {limit}"
        )));
    }
    Ok(())
}

fn check_count(what: &str, old: u64, new: u64, limit: u64) -> Result<(), Refusal> {
    if new > old.max(limit) {
        return Err(Refusal::invalid(format!(
            "too many {what}: {new}, and the limit is {limit}"
        )));
    }
    Ok(())
}

fn check_service(
    tx: &Tx,
    old: Option<&pb::ServiceSpec>,
    new: &pb::ServiceSpec,
) -> Result<(), Refusal> {
    let state = tx.state();
    let none = pb::ServiceSpec::default();
    let old = old.unwrap_or(&none);
    let had = Demand::of(state, old);
    let wanted = Demand::of(state, new);
    let old_size = task_size(state, old);
    let new_size = task_size(state, new);
    let max_task = 2 * max_spec(tx.max_entry());
    check_size("a task with its networks", old_size, new_size, max_task)?;
    let tasks = if concurrency(new) > 0 {
        "completions"
    } else {
        "replicas"
    };
    check_count(tasks, had.tasks, wanted.tasks, PER_SERVICE.tasks)?;
    check_count(
        "concurrent tasks",
        concurrency(old),
        concurrency(new),
        PER_SERVICE.tasks,
    )?;
    check_count(
        "placement preferences",
        preferences(old),
        preferences(new),
        MAX_PREFERENCES as u64,
    )?;

    let grows = wanted.tasks > had.tasks || new_size > old_size + SLACK;
    if wanted.bytes > PER_SERVICE.bytes && (grows || !had.exceeds(PER_SERVICE)) {
        return Err(Refusal::invalid(format!(
            "too many replicas for the size of the spec: {} tasks of {new_size} bytes each exceed {} MiB; \
             put large values into configs",
            wanted.tasks,
            PER_SERVICE.bytes >> 20
        )));
    }
    if grows && wanted.tasks > 0 {
        check_swarm(state)?;
    }
    Ok(())
}

fn check_swarm(state: &State) -> Result<(), Refusal> {
    let all = Demand::of_swarm(state);
    if all.exceeds(PER_SWARM) {
        return Err(Refusal::invalid(format!(
            "too many tasks in the swarm: all services would have {} tasks of {} MiB, and the limits are {} and {} MiB",
            all.tasks,
            all.bytes >> 20,
            PER_SWARM.tasks,
            PER_SWARM.bytes >> 20
        )));
    }
    Ok(())
}

fn concurrency(spec: &pb::ServiceSpec) -> u64 {
    match &spec.mode {
        Some(Mode::ReplicatedJob(job)) => job.max_concurrent,
        _ => 0,
    }
}

fn preferences(spec: &pb::ServiceSpec) -> u64 {
    let placement = spec.task.as_ref().and_then(|task| task.placement.as_ref());
    placement.map_or(0, |placement| placement.preferences.len() as u64)
}
