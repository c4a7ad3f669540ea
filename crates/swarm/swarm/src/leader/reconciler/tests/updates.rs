//! Rolling updates.

use std::time::Duration;

use engine_types::overview::Kind;
use swarm_wire::pb;
use swarm_wire::pb::TaskState;
use swarm_wire::pb::update_config::{FailureAction, UpdateOrder};
use swarm_wire::pb::update_status::UpdateState;

use super::super::sim::{Simulation, image, join, set_image};
use super::seconds;

fn update_state(sim: &Simulation, service: &str) -> Option<UpdateState> {
    sim.state.services[service]
        .update_status
        .as_ref()
        .map(|status| status.state())
}

#[test]
fn update_replaces_some_slots_at_a_time_and_completes() {
    let mut sim = Simulation::new(2);
    sim.network("net", |_| {});
    sim.service("web", 4, |spec| {
        join(spec, "net");
        spec.update = Some(pb::UpdateConfig {
            parallelism: 2,
            delay: seconds(10),
            ..Default::default()
        });
    });
    sim.run();
    sim.update_service("web", |spec| set_image(spec, "b"));
    let begin = sim.now;
    sim.settle();
    assert_eq!(update_state(&sim, "web"), Some(UpdateState::Updating));
    let new = |sim: &Simulation| {
        let tasks = sim.tasks("web").into_iter();
        tasks
            .filter(|task| image(task.spec.as_ref().unwrap()) == "b")
            .count()
    };
    assert_eq!(new(&sim), 2);
    // New tasks do not start before the old ones have stopped.
    assert!(sim.tasks("web").iter().all(|task| {
        image(task.spec.as_ref().unwrap()) == "a" || task.desired_state() == TaskState::Ready
    }));
    sim.run();
    assert_eq!(update_state(&sim, "web"), Some(UpdateState::Completed));
    assert_eq!(new(&sim), 4);
    assert_eq!(sim.running("web").len(), 4);
    assert!(sim.now.duration_since(begin).unwrap() >= Duration::from_secs(20));
    sim.check_leaks();
}

#[test]
fn start_first_keeps_all_replicas_running() {
    let mut sim = Simulation::new(2);
    sim.service("web", 2, |spec| {
        let mut update = pb::UpdateConfig {
            parallelism: 1,
            ..Default::default()
        };
        update.set_order(UpdateOrder::StartFirst);
        spec.update = Some(update);
    });
    sim.run();
    sim.update_service("web", |spec| set_image(spec, "b"));
    for _ in 0..60 {
        sim.settle();
        assert!(sim.running("web").len() >= 2);
        sim.step_agents();
        sim.advance(1);
    }
    sim.run();
    assert_eq!(update_state(&sim, "web"), Some(UpdateState::Completed));
    assert_eq!(sim.running("web").len(), 2);
    assert!(
        sim.running("web")
            .iter()
            .all(|task| image(task.spec.as_ref().unwrap()) == "b")
    );
}

fn failing_update(action: FailureAction) -> Simulation {
    let mut sim = Simulation::new(2);
    sim.service("web", 4, |spec| {
        let mut update = pb::UpdateConfig {
            parallelism: 1,
            ..Default::default()
        };
        update.set_failure_action(action);
        spec.update = Some(update);
    });
    sim.run();
    sim.failing_images.insert("b".into());
    sim.update_service("web", |spec| set_image(spec, "b"));
    for _ in 0..200 {
        sim.settle();
        sim.step_agents();
        sim.advance(1);
    }
    sim.settle();
    sim
}

#[test]
fn failed_update_pauses() {
    let sim = failing_update(FailureAction::Pause);
    assert_eq!(update_state(&sim, "web"), Some(UpdateState::Paused));
    let message = &sim.state.services["web"]
        .update_status
        .as_ref()
        .unwrap()
        .message;
    assert!(
        message.starts_with("update paused due to failure or early termination of task t"),
        "{message}"
    );
    // At most two slots were started: the second one may start once the first one's task is running.
    assert!(sim.running("web").len() >= 2);
}

#[test]
fn a_failure_is_a_condition_until_a_version_has_worked_for_a_while() {
    let mut sim = Simulation::new(1);
    sim.service("web", 1, |_| {});
    sim.run();
    assert_eq!(sim.conditions("web"), []);
    sim.failing_images.insert("a".into());
    sim.step_agents();
    sim.failing_images.clear();
    assert_eq!(sim.conditions("web"), [Kind::Failing]);
    sim.run();
    assert_eq!(sim.running("web").len(), 1);
    sim.advance(31);
    assert_eq!(sim.conditions("web"), []);
}

#[test]
fn failed_update_is_rolled_back() {
    let mut sim = failing_update(FailureAction::Rollback);
    sim.run();
    assert_eq!(sim.conditions("web"), [Kind::FailedDeploy]);
    assert_eq!(
        update_state(&sim, "web"),
        Some(UpdateState::RollbackCompleted)
    );
    assert_eq!(sim.running("web").len(), 4);
    assert!(
        sim.running("web")
            .iter()
            .all(|task| image(task.spec.as_ref().unwrap()) == "a")
    );
}

#[test]
fn failed_update_continues_if_configured() {
    let sim = failing_update(FailureAction::Continue);
    assert_eq!(update_state(&sim, "web"), Some(UpdateState::Completed));
}

fn ids(sim: &Simulation) -> Vec<String> {
    let running = sim.running("web").into_iter();
    running.map(|task| task.id.clone()).collect()
}

#[test]
fn changed_placement_only_replaces_tasks_on_unsuitable_nodes() {
    let mut sim = Simulation::new(2);
    sim.service("web", 4, |_| {});
    sim.run();
    let before = ids(&sim);
    sim.update_service("web", |spec| {
        let placement = spec
            .task
            .get_or_insert_default()
            .placement
            .get_or_insert_default();
        placement.constraints.push("node.id == n1".into());
    });
    sim.run();
    assert_eq!(sim.per_node("web"), [("n1".to_owned(), 4)].into());
    let kept = sim
        .running("web")
        .iter()
        .filter(|task| before.contains(&task.id))
        .count();
    assert_eq!(kept, 2);
}

#[test]
fn changed_pontoon_labels_replace_the_tasks() {
    let mut sim = Simulation::new(1);
    sim.service("web", 2, |_| {});
    sim.run();
    for (label, replaced) in [("tier", false), ("pontoon.publish.80.bind", true)] {
        let before = ids(&sim);
        sim.update_service("web", |spec| {
            let annotations = spec.annotations.get_or_insert_default();
            annotations.labels.insert(label.into(), "10.0.0.1".into());
        });
        sim.run();
        let after = ids(&sim);
        assert_eq!((after.len(), after != before), (2, replaced), "{label}");
    }
}

#[test]
fn update_does_not_wait_for_a_silent_node() {
    use pb::node_status::State;

    for state in [State::Down, State::Disconnected] {
        let mut sim = Simulation::new(1);
        sim.service("web", 2, |spec| {
            spec.update = Some(pb::UpdateConfig {
                parallelism: 1,
                ..Default::default()
            });
        });
        sim.run();
        sim.update_service("web", |spec| set_image(spec, "b"));
        sim.settle();
        sim.node("n2", |_| {});
        sim.set_node_state("n1", state);
        let begin = sim.now;
        sim.run();
        assert_eq!(update_state(&sim, "web"), Some(UpdateState::Completed));
        assert_eq!(sim.per_node("web"), [("n2".to_owned(), 2)].into());
        assert!(sim.now < begin + Duration::from_secs(60), "{state:?}");
    }
}

#[test]
fn a_new_leader_monitors_the_tasks_of_an_update_that_another_has_started() {
    let mut sim = Simulation::new(2);
    sim.service("web", 1, |spec| {
        let update = spec.update.get_or_insert_default();
        update.set_failure_action(FailureAction::Rollback);
    });
    sim.run();
    sim.update_service("web", |spec| set_image(spec, "b"));
    for _ in 0..10 {
        sim.settle();
        sim.step_agents();
    }
    let runs = |sim: &Simulation| image(sim.running("web")[0].spec.as_ref().unwrap()).to_owned();
    assert_eq!(runs(&sim), "b");
    sim.change_leader();
    sim.settle();
    sim.failing_images.insert("b".into());
    sim.run();
    assert_eq!(runs(&sim), "a");
}
