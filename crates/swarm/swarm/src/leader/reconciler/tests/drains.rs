//! A drain lets a `start-first` task serve until its successor runs.

use swarm_wire::pb;
use swarm_wire::pb::node_spec::Availability;
use swarm_wire::pb::update_config::UpdateOrder;

use super::super::sim::Simulation;
use crate::ext::TaskExt as _;

/// Returns a swarm in which the node of the only task has just been drained, and that task.
fn drained(nodes: usize, order: UpdateOrder) -> (Simulation, pb::Task) {
    let mut sim = Simulation::new(nodes);
    sim.service("web", 1, |spec| {
        spec.update.get_or_insert_default().set_order(order);
    });
    sim.run();
    let task = sim.running("web")[0].clone();
    sim.set_availability(&task.node_id, Availability::Drain);
    sim.settle();
    (sim, task)
}

#[test]
fn one_replica_serves_throughout_whichever_manager_leads() {
    for changes_leader in [false, true] {
        let (mut sim, old) = drained(2, UpdateOrder::StartFirst);
        for _ in 0..10 {
            let serving = sim.running("web").into_iter();
            assert_ne!(serving.filter(|task| task.should_run()).count(), 0);
            if changes_leader {
                sim.change_leader();
            }
            sim.step_agents();
            sim.settle();
        }
        assert_eq!(sim.tasks("web").len(), 2);
        assert_eq!(sim.running("web").len(), 1);
        assert_ne!(sim.running("web")[0].node_id, old.node_id);
    }
}

#[test]
fn the_task_stops_without_start_first_or_another_node() {
    for (nodes, order) in [(2, UpdateOrder::StopFirst), (1, UpdateOrder::StartFirst)] {
        let (sim, old) = drained(nodes, order);
        assert!(!sim.state.tasks[&old.id].should_run());
    }
}

#[test]
fn a_successor_that_never_starts_holds_the_drain_for_ten_minutes() {
    let (mut sim, old) = drained(2, UpdateOrder::StartFirst);
    for should_run in [true, false] {
        sim.advance(301);
        sim.settle();
        assert_eq!(sim.state.tasks[&old.id].should_run(), should_run);
    }
}

#[test]
fn a_successor_that_fails_is_replaced_while_the_task_serves() {
    let (mut sim, old) = drained(2, UpdateOrder::StartFirst);
    let mut tasks = sim.tasks("web").into_iter();
    let mut new = tasks.find(|task| task.id != old.id).unwrap().clone();
    let status = new.status.get_or_insert_default();
    status.set_state(pb::TaskState::Rejected);
    sim.tx(|tx| tx.update(new));
    sim.settle();
    assert!(sim.state.tasks[&old.id].should_run());
    sim.run();
    assert_eq!((sim.tasks("web").len(), sim.running("web").len()), (3, 1));
    assert_ne!(sim.running("web")[0].node_id, old.node_id);
}
