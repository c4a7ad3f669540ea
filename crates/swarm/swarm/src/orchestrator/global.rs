//! Global services: one task on every suitable node.

use std::cell::LazyCell;
use std::sync::Arc;

use raft_store::Error;
use swarm_wire::pb;

use super::memory::Memory;
use super::restart::restart;
use super::{slots, task, update};
use crate::constraint;
use crate::devices::Needs;
use crate::ext::{NodeExt, ServiceExt, TaskExt};
use crate::pass::Pass;

/// Returns a check whether tasks of the service may run on a node.
pub fn node_filter(service: &pb::Service) -> impl Fn(&pb::Node) -> bool + use<> {
    let placement = service.task_spec().and_then(|spec| spec.placement.as_ref());
    let constraints = placement.map_or(&[][..], |placement| &placement.constraints);
    let constraints = constraint::parse(constraints).unwrap_or_default();
    let devices = Needs::of(service.task_spec());
    move |node| {
        !node.evicts_tasks()
            && devices.missing_on(node).is_none()
            && constraints
                .iter()
                .all(|constraint| constraint.matches(node))
    }
}

/// Whether the node keeps its tasks but gets no new ones.
pub fn is_paused(node: &pb::Node) -> bool {
    node.availability() == pb::node_spec::Availability::Pause
        || node.state() == pb::node_status::State::Disconnected
}

pub fn reconcile(
    memory: &mut Memory,
    pass: &mut Pass,
    service: &Arc<pb::Service>,
) -> Result<(), Error> {
    let fits = node_filter(service);
    let state = pass.state().clone();
    let mut by_slot = LazyCell::new(|| slots::all(&state, service));
    for task in state
        .service_tasks(&service.id)
        .filter(|task| task.should_run())
    {
        if pass.is_full() {
            return Ok(());
        }
        match state.nodes.get(&task.node_id) {
            None => pass.set_desired(&task.id, pb::TaskState::Remove)?,
            Some(node) if !fits(node) || task.ended() && is_paused(node) => {
                pass.set_desired(&task.id, pb::TaskState::Shutdown)?;
            }
            Some(_) if task.ended() => {
                restart(&mut memory.starts, pass, service, task, &mut by_slot)?
            }
            Some(_) => {}
        }
    }

    let mut slots = slots::sort(pass.state(), service);
    slots.live.retain(|(_, id), _| {
        let node = state.nodes.get(id);
        node.is_some_and(|node| fits(node) && !is_paused(node))
    });
    for node in state
        .nodes
        .values()
        .filter(|node| fits(node) && !is_paused(node))
    {
        if pass.is_full() {
            return Ok(());
        }
        if !slots.live.contains_key(&(0, node.id.clone())) {
            task::create(pass, service, (0, &node.id), pb::TaskState::Running)?;
        }
    }
    update::run(memory, pass, service, &slots.live)
}
