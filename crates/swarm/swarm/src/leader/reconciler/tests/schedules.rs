//! Jobs with the label `pontoon.schedule`.

use std::time::{Duration, UNIX_EPOCH};

use swarm_wire::pb;
use swarm_wire::pb::service_spec::Mode;

use super::super::sim::Simulation;
use crate::{last_run, schedule};

/// Returns a swarm with a job that is first due in ten minutes.
fn scheduled() -> Simulation {
    let mut sim = Simulation::new(2);
    sim.now = UNIX_EPOCH + Duration::from_hours(500_000);
    sim.service("job", 0, |spec| {
        spec.mode = Some(Mode::ReplicatedJob(pb::ReplicatedJob {
            max_concurrent: 1,
            total_completions: 1,
        }));
        let labels = &mut spec.annotations.get_or_insert_default().labels;
        labels.insert(schedule::LABEL.into(), "*/10 * * * *".into());
        let task = spec.task.get_or_insert_default();
        task.restart = Some(pb::RestartPolicy::default());
    });
    let now = sim.now;
    sim.tx(|tx| {
        let mut service = tx.state().services["job"].as_ref().clone();
        service.job_status = Some(pb::JobStatus {
            job_iteration: Some(pb::Version::default()),
            last_execution: Some(now.into()),
        });
        tx.update(service)
    });
    sim.settle();
    sim
}

/// Lets time pass in steps of ten seconds.
fn wait(sim: &mut Simulation, minutes: u64, mut step: impl FnMut(&mut Simulation)) {
    for _ in 0..minutes * 6 {
        sim.advance(10);
        sim.settle();
        step(sim);
    }
    sim.settle();
}

fn runs(sim: &Simulation) -> u64 {
    let status = sim.state.services["job"].job_status.unwrap();
    status.job_iteration.unwrap().index
}

#[test]
fn each_run_comes_once_whichever_manager_leads() {
    for changes_leader in [false, true] {
        let mut sim = scheduled();
        let step = |sim: &mut Simulation| {
            sim.step_agents();
            if changes_leader {
                sim.change_leader();
            }
        };
        wait(&mut sim, 9, step);
        assert!(sim.tasks("job").is_empty());
        wait(&mut sim, 26, step);
        assert_eq!((runs(&sim), sim.tasks("job").len()), (3, 3));
    }
}

#[test]
fn runs_that_are_due_during_a_long_one_become_one_after_it() {
    let mut sim = scheduled();
    let is_missed = |sim: &Simulation| {
        let run = last_run(&sim.state, &sim.state.services["job"], sim.now);
        run.unwrap().is_next_missed
    };
    wait(&mut sim, 42, |_| {});
    assert_eq!((runs(&sim), sim.tasks("job").len()), (1, 1));
    assert!(is_missed(&sim));
    wait(&mut sim, 5, Simulation::step_agents);
    assert_eq!((runs(&sim), sim.tasks("job").len()), (2, 2));
    assert!(!is_missed(&sim));
}

#[test]
fn a_failed_run_is_reported_until_the_next_one_works() {
    let mut sim = scheduled();
    let has_failed = |sim: &Simulation| {
        let run = last_run(&sim.state, &sim.state.services["job"], sim.now);
        run.unwrap().failure.is_some()
    };
    sim.failing_images.insert("a".into());
    wait(&mut sim, 15, Simulation::step_agents);
    assert!(has_failed(&sim));
    sim.failing_images.clear();
    wait(&mut sim, 10, Simulation::step_agents);
    assert!(!has_failed(&sim));
}

#[test]
fn each_run_has_its_own_restart_attempts() {
    let mut sim = scheduled();
    sim.update_service("job", |spec| {
        let restart = spec.task.as_mut().unwrap().restart.as_mut().unwrap();
        restart.set_condition(pb::restart_policy::RestartCondition::OnFailure);
        restart.max_attempts = 2;
    });
    wait(&mut sim, 45, Simulation::step_agents);
    sim.failing_images.insert("a".into());
    wait(&mut sim, 12, Simulation::step_agents);
    let tasks = sim.tasks("job").into_iter();
    let latest = tasks.filter(|task| task.job_iteration.unwrap().index == 5);
    assert_eq!(latest.count(), 3);
}
