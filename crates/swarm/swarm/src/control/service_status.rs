//! How many tasks of a service run, as `docker service ls` shows it.

use std::sync::Arc;

use raft_store::State;
use swarm_wire::pb;
use swarm_wire::pb::list_service_statuses_response::ServiceStatus;

use crate::ext::NodeExt as _;

pub fn service_status(state: &State, service: &pb::Service) -> ServiceStatus {
    let mut tasks = Vec::from_iter(state.service_tasks(&service.id));
    // A task that stays with its volumes keeps its state while its node is down.
    let is_down = |node: &Arc<pb::Node>| node.state() == pb::node_status::State::Down;
    tasks.retain(|task| {
        task.desired_state() != pb::TaskState::Running
            || !state.nodes.get(&task.node_id).is_some_and(is_down)
    });
    count_tasks(service, &tasks)
}

fn count_tasks(service: &pb::Service, tasks: &[&Arc<pb::Task>]) -> ServiceStatus {
    use pb::service_spec::Mode;
    let running = i32::from(pb::TaskState::Running);
    let complete = i32::from(pb::TaskState::Complete);
    let iteration = service.job_status.and_then(|status| status.job_iteration);
    let count = |test: &dyn Fn(&pb::Task) -> bool| {
        let current = tasks.iter().filter(|t| t.job_iteration == iteration);
        current.filter(|t| test(t)).count() as u64
    };
    let state = |t: &pb::Task| t.status.as_ref().map_or(0, |s| s.state);
    let is_desired = |t: &pb::Task| t.desired_state == running || t.desired_state == complete;
    let running_tasks = count(&|t| is_desired(t) && state(t) == running);
    let desired_tasks = match service.spec.as_ref().and_then(|s| s.mode.as_ref()) {
        Some(Mode::Replicated(r)) => r.replicas,
        Some(Mode::ReplicatedJob(r)) => r.max_concurrent,
        Some(Mode::GlobalJob(_)) => count(&|t| t.desired_state == complete && state(t) != complete),
        _ => count(&|t| t.desired_state == running),
    };
    let completed_tasks = match iteration {
        Some(_) => count(&|t| state(t) == complete),
        None => 0,
    };
    ServiceStatus {
        service_id: service.id.clone(),
        running_tasks,
        desired_tasks,
        completed_tasks,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_and_desired_tasks_are_counted() {
        let task = |id: &str, desired, state| {
            let status = Some(pb::TaskStatus {
                state,
                ..Default::default()
            });
            Arc::new(pb::Task {
                id: id.into(),
                desired_state: desired,
                status,
                ..Default::default()
            })
        };
        let s = pb::Service::default();
        let tasks = [
            task("1", 512, 512),
            task("2", 512, 448),
            task("3", 640, 512),
            task("4", 640, 576),
        ];
        let global = pb::Service {
            spec: Some(pb::ServiceSpec {
                mode: Some(pb::service_spec::Mode::Global(pb::GlobalService {})),
                ..Default::default()
            }),
            ..s
        };
        let status = count_tasks(&global, &tasks.iter().collect::<Vec<_>>());
        assert_eq!(
            (
                status.running_tasks,
                status.desired_tasks,
                status.completed_tasks
            ),
            (1, 2, 0)
        );
    }
}
