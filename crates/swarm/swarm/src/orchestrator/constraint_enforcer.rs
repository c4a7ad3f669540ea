//! Rejects tasks whose node no longer meets their constraints or reservations. They are then restarted on other nodes.

use raft_store::Error;
use swarm_wire::pb;

use crate::constraint;
use crate::ext::{NodeExt, ServiceExt, TaskExt};
use crate::homes;
use crate::pass::Pass;

pub fn run(pass: &mut Pass, node: &str) -> Result<(), Error> {
    let state = pass.state().clone();
    let Some(node) = state.nodes.get(node) else {
        return Ok(());
    };
    // Tasks of a drained node are moved anyway, and those of a paused node stay.
    if node.availability() != pb::node_spec::Availability::Active {
        return Ok(());
    }
    let resources = node.description.as_ref().and_then(|d| d.resources.as_ref());
    let (mut cpus, mut memory) = resources.map_or((0, 0), |r| (r.nano_cpus, r.memory_bytes));
    for task in state.node_tasks(&node.id) {
        if pass.is_full() {
            break;
        }
        if task.observed() < pb::TaskState::Assigned || !task.should_run() || task.ended() {
            continue;
        }
        // Use the placement in the service's spec: tasks are not replaced when only that changes.
        let service = state.services.get(&task.service_id);
        let spec = service
            .and_then(|service| service.task_spec())
            .or(task.spec.as_ref());
        let placement = spec.and_then(|spec| spec.placement.as_ref());
        let constraints = placement.map_or(&[][..], |placement| &placement.constraints);
        let constraints = constraint::parse(constraints).unwrap_or_default();
        let resources = task.spec.as_ref().and_then(|spec| spec.resources.as_ref());
        let reserved = resources.and_then(|r| r.reservations.as_ref());
        let reserved = reserved.map_or((0, 0), |r| (r.nano_cpus, r.memory_bytes));
        let enough =
            (reserved.0 == 0 || reserved.0 <= cpus) && (reserved.1 == 0 || reserved.1 <= memory);
        if enough
            && constraints
                .iter()
                .all(|constraint| constraint.matches(node))
        {
            cpus -= reserved.0;
            memory -= reserved.1;
            continue;
        }
        // A rejected task counts as ended at once, but this one still has its data open.
        if homes::writes_data(task) && task.job_iteration.is_none() {
            pass.set_desired(&task.id, pb::TaskState::Shutdown)?;
            continue;
        }
        let message = "task rejected by constraint enforcer";
        let mut status = pass.status(pb::TaskState::Rejected, message);
        status.err = "assigned node no longer meets constraints".into();
        pass.change_task(&task.id, |task| task.status = Some(status))?;
    }
    Ok(())
}
