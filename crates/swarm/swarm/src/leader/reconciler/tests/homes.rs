//! Slots and the nodes that have their volumes.

use raft_store::Kind;
use swarm_wire::pb;
use swarm_wire::pb::node_spec::Availability;
use swarm_wire::pb::node_status::State::{Down, Ready};

use super::super::sim::Simulation;
use crate::{homes, records};

/// It has a host port, which its old task holds during an update.
fn database(spec: &mut pb::ServiceSpec) {
    let Some(pb::task_spec::Runtime::Container(container)) =
        &mut spec.task.get_or_insert_default().runtime
    else {
        panic!("no container");
    };
    container.mounts.push(pb::Mount {
        r#type: pb::mount::Type::Volume.into(),
        source: "data".into(),
        ..Default::default()
    });
    spec.endpoint
        .get_or_insert_default()
        .ports
        .push(pb::PortConfig {
            published_port: 5432,
            publish_mode: pb::port_config::PublishMode::Host.into(),
            ..Default::default()
        });
}

fn stay(spec: &mut pb::ServiceSpec) {
    spec.annotations
        .get_or_insert_default()
        .labels
        .insert(homes::LABEL.into(), "true".into());
}

/// Starts the database on n2, which the scheduler would choose last.
fn start() -> Simulation {
    let mut sim = Simulation::new(2);
    sim.set_availability("n1", Availability::Pause);
    sim.service("db", 1, database);
    sim.service("web", 3, |_| {});
    sim.run();
    sim.set_availability("n1", Availability::Active);
    sim
}

fn node_after_run(sim: &mut Simulation) -> String {
    sim.run();
    sim.per_node("db").into_keys().collect()
}

#[test]
fn a_single_replica_prefers_its_home_and_says_when_it_has_left() {
    let mut sim = start();
    assert_eq!(homes::services_at_risk(&sim.state), ["db"]);
    sim.update_service("db", |spec| {
        spec.task.get_or_insert_default().force_update += 1
    });
    assert_eq!(node_after_run(&mut sim), "n2");
    sim.remove(Kind::Service, "db");
    sim.run();
    sim.change_leader();
    sim.service("db", 1, database);
    assert_eq!(node_after_run(&mut sim), "n2");
    assert_eq!(homes::remark(&sim.state, sim.running("db")[0]), None);
    sim.set_node_state("n2", Down);
    assert_eq!(node_after_run(&mut sim), "n1");
    assert!(
        homes::remark(&sim.state, sim.running("db")[0])
            .unwrap()
            .starts_with("moved without")
    );
}

#[test]
fn a_slot_that_stays_keeps_its_task_and_waits_until_it_is_released() {
    let mut sim = start();
    let first = sim.running("db")[0].id.clone();
    sim.update_service("db", stay);
    sim.set_node_state("n2", Down);
    sim.change_leader();
    sim.run();
    assert!(homes::is_waiting(&sim.state, &sim.state.tasks[&first]));
    sim.set_node_state("n2", Ready);
    sim.run();
    assert_eq!(sim.running("db")[0].id, first);

    sim.set_availability("n2", Availability::Drain);
    assert_eq!(node_after_run(&mut sim), "");
    sim.remove(Kind::Node, "n2");
    assert_eq!(node_after_run(&mut sim), "");
    let mut record = records::find(&sim.state, "homes/db").unwrap().clone();
    record
        .annotations
        .get_or_insert_default()
        .labels
        .remove("1");
    sim.tx(|tx| tx.update(record));
    assert_eq!(node_after_run(&mut sim), "n1");
}
