//! Jobs: services whose tasks run until they complete.

use swarm_wire::pb;
use swarm_wire::pb::TaskState;
use swarm_wire::pb::service_spec::Mode;

use super::super::sim::{Simulation, set_image};
use crate::ext::TaskExt;

fn job(sim: &mut Simulation, mode: Mode) {
    sim.service("job", 0, |spec| spec.mode = Some(mode));
    next_iteration(sim, 0);
}

/// Starts the next iteration, as an update of the service does.
fn next_iteration(sim: &mut Simulation, index: u64) {
    sim.tx(|tx| {
        let mut service = tx.state().services["job"].as_ref().clone();
        service.job_status = Some(pb::JobStatus {
            job_iteration: Some(pb::Version { index }),
            ..Default::default()
        });
        tx.update(service)
    });
}

fn completed(sim: &Simulation, iteration: u64) -> usize {
    let tasks = sim.tasks("job").into_iter();
    let tasks = tasks.filter(|task| task.job_iteration.is_some_and(|v| v.index == iteration));
    tasks
        .filter(|task| task.observed() == TaskState::Complete)
        .count()
}

#[test]
fn job_completes_the_requested_number_of_times_and_again_after_an_update() {
    let mut sim = Simulation::new(2);
    job(
        &mut sim,
        Mode::ReplicatedJob(pb::ReplicatedJob {
            max_concurrent: 2,
            total_completions: 5,
        }),
    );
    sim.settle();
    assert_eq!(sim.tasks("job").len(), 2);
    sim.run();
    assert_eq!((completed(&sim, 0), sim.tasks("job").len()), (5, 5));
    sim.change_leader();
    sim.run();
    assert_eq!(sim.tasks("job").len(), 5);

    next_iteration(&mut sim, 1);
    sim.run();
    assert_eq!(completed(&sim, 1), 5);

    sim.failing_images.insert("b".into());
    sim.update_service("job", |spec| {
        set_image(spec, "b");
        let task = spec.task.as_mut().unwrap();
        task.restart = Some(pb::RestartPolicy {
            condition: pb::restart_policy::RestartCondition::OnFailure.into(),
            max_attempts: 2,
            ..Default::default()
        });
    });
    next_iteration(&mut sim, 2);
    sim.run();
    assert_eq!(completed(&sim, 2), 0);
    let failed = |task: &&pb::Task| task.observed() == TaskState::Failed;
    let failed = sim.tasks("job").into_iter().filter(failed).count();
    assert_eq!(failed, 5 * 3, "each of five tasks is tried three times");
}

#[test]
fn global_job_completes_once_on_every_node() {
    let mut sim = Simulation::new(3);
    job(&mut sim, Mode::GlobalJob(pb::GlobalJob {}));
    sim.run();
    assert_eq!((completed(&sim, 0), sim.tasks("job").len()), (3, 3));
    sim.node("n4", |_| {});
    sim.run();
    assert_eq!((completed(&sim, 0), sim.tasks("job").len()), (4, 4));
}
