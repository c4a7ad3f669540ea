//! Restarts of tasks, and the history that is kept.

use std::time::Duration;

use swarm_wire::pb;
use swarm_wire::pb::TaskState;

use super::super::sim::{Simulation, set_image};
use super::seconds;
use crate::ext::TaskExt;

fn restart(spec: &mut pb::ServiceSpec) -> &mut pb::RestartPolicy {
    let task = spec.task.get_or_insert_default();
    task.restart.get_or_insert(pb::RestartPolicy {
        condition: pb::restart_policy::RestartCondition::Any.into(),
        ..Default::default()
    })
}

#[test]
fn failing_task_is_restarted_after_its_delay_up_to_max_attempts() {
    let mut sim = Simulation::new(1);
    sim.failing_images.insert("a".into());
    sim.service("web", 1, |spec| {
        let restart = restart(spec);
        restart.delay = seconds(7);
        restart.max_attempts = 3;
    });
    let begin = sim.now;
    sim.run();
    let tasks = sim.tasks("web");
    assert_eq!(tasks.len(), 4);
    assert!(
        tasks
            .iter()
            .all(|task| task.observed() == TaskState::Failed && !task.should_run())
    );
    let created = |task: &&pb::Task| task.meta.as_ref().unwrap().created_at.unwrap().seconds;
    let mut created: Vec<_> = tasks.iter().map(created).collect();
    created.sort();
    // The first restart is immediate, the others come after the delay.
    let gaps: Vec<_> = created.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(gaps[0] < 7 && gaps[1] >= 7 && gaps[2] >= 7, "{gaps:?}");
    assert!(sim.now.duration_since(begin).unwrap() >= Duration::from_secs(21));
    // A new leader knows the number of attempts.
    sim.change_leader();
    sim.run();
    assert_eq!(sim.tasks("web").len(), 4);
    // A new spec resets the number of attempts.
    sim.update_service("web", |spec| set_image(spec, "b"));
    sim.run();
    assert_eq!(sim.running("web").len(), 1);
}

#[test]
fn completed_task_is_restarted_only_if_the_condition_is_any() {
    let mut sim = Simulation::new(1);
    for (service, condition, expected) in [
        ("never", pb::restart_policy::RestartCondition::None, 1),
        (
            "failure",
            pb::restart_policy::RestartCondition::OnFailure,
            1,
        ),
        ("any", pb::restart_policy::RestartCondition::Any, 2),
    ] {
        sim.service(service, 1, |spec| restart(spec).set_condition(condition));
        sim.run();
        sim.tx(|tx| {
            let mut task = tx
                .state()
                .service_tasks(service)
                .next()
                .unwrap()
                .as_ref()
                .clone();
            task.status.as_mut().unwrap().set_state(TaskState::Complete);
            tx.update(task)
        });
        sim.run();
        assert_eq!(sim.tasks(service).len(), expected, "{service}");
    }
}

#[test]
fn history_is_limited() {
    let mut sim = Simulation::new(1);
    sim.failing_images.insert("a".into());
    sim.service("web", 1, |spec| restart(spec).delay = seconds(100));
    sim.run();
    assert_eq!(sim.tasks("web").len(), 5);
    sim.tx(|tx| {
        let mut cluster = tx.state().clusters["cluster"].as_ref().clone();
        let spec = cluster.spec.get_or_insert_default();
        spec.orchestration = Some(pb::OrchestrationConfig {
            task_history_retention_limit: 2,
        });
        tx.update(cluster)
    });
    sim.run();
    assert_eq!(sim.tasks("web").len(), 2);
    sim.check_leaks();
}

#[test]
fn a_clock_that_is_set_back_does_not_prolong_a_delay() {
    let mut sim = Simulation::new(1);
    sim.service("web", 1, |spec| restart(spec).delay = seconds(7));
    sim.run();
    let mut task = sim.tasks("web")[0].clone();
    task.status.as_mut().unwrap().set_state(TaskState::Failed);
    sim.tx(|tx| tx.update(task));
    sim.settle();
    sim.now -= Duration::from_secs(600);
    let begin = sim.now;
    sim.run();
    assert_eq!(sim.running("web").len(), 1);
    assert_eq!(sim.now.duration_since(begin).unwrap().as_secs(), 7);
}
