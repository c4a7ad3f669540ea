//! Keeps a `start-first` task serving on a drained node until its successor runs elsewhere.

use std::sync::Arc;
use std::time::Duration;

use raft_store::{Error, State};
use swarm_wire::pb;
use swarm_wire::pb::update_config::UpdateOrder;

use super::memory::Memory;
use super::restart_policy::should_restart;
use super::slots::Tasks;
use super::task;
use crate::allocator::reserved_addresses;
use crate::ext::{NodeExt as _, TaskExt as _};
use crate::homes::{self, Atlas, Home};
use crate::pass::{Pass, time};

/// The drain ends after this time, also if the successor is not healthy yet.
const MAX_WAIT: Duration = Duration::from_secs(600);

/// Whether the task waits for a successor. One that has something which its successor needs has to stop first.
pub fn is_leaving(state: &State, atlas: &Atlas, service: &pb::Service, task: &pb::Task) -> bool {
    let is_drained = |node: &Arc<pb::Node>| {
        node.availability() == pb::node_spec::Availability::Drain && !node.is_silent()
    };
    let update = service.spec.as_ref().and_then(|spec| spec.update);
    update.is_some_and(|update| update.order() == UpdateOrder::StartFirst)
        && state.nodes.get(&task.node_id).is_some_and(is_drained)
        && task.should_run()
        && task.observed() == pb::TaskState::Running
        && should_restart(&[], task)
        && reserved_addresses(service).is_empty()
        && atlas.home(task) == Home::Unplaced
        && !homes::is_single_writer(state, task)
}

/// Starts the successor of a leaving task, or stops the task once its successor runs or finds no node. `slot` has all tasks of
/// its slot. A successor that fails is replaced by the restart policy.
pub fn advance(
    memory: &mut Memory,
    pass: &mut Pass,
    service: &pb::Service,
    old: &pb::Task,
    slot: &Tasks,
) -> Result<(), Error> {
    let node = pass.state().nodes.get(&old.node_id);
    let drained = node.and_then(|node| time(&node.meta?.updated_at?));
    let drained = drained.unwrap_or(pass.now);
    let is_successor = |task: &&Arc<pb::Task>| {
        let created = task.meta.and_then(|meta| time(&meta.created_at?));
        task.id != old.id && (task.should_run() || created >= Some(drained))
    };
    let successors = Vec::from_iter(slot.iter().filter(is_successor));
    let ends_the_wait = |new: &&Arc<pb::Task>| {
        let has_error = new.status.as_ref().is_some_and(|s| !s.err.is_empty());
        let finds_no_node = new.observed() < pb::TaskState::Assigned && has_error;
        new.should_run() && (new.observed() == pb::TaskState::Running || finds_no_node)
    };
    let deadline = drained + MAX_WAIT;
    if successors.is_empty() {
        task::create(pass, service, (old.slot, ""), pb::TaskState::Running)?;
    } else if successors.iter().any(ends_the_wait) || deadline <= pass.now {
        return pass.set_desired(&old.id, pb::TaskState::Shutdown);
    }
    memory.handovers.insert(service.id.clone());
    memory.set_next_run(&service.id, Some(deadline));
    Ok(())
}
