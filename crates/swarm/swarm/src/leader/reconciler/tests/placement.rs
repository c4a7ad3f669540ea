//! Number and placement of tasks.

use raft_store::Kind;
use swarm_wire::pb;
use swarm_wire::pb::TaskState;
use swarm_wire::pb::node_spec::Availability;
use swarm_wire::pb::node_status::State as Reachable;
use swarm_wire::pb::service_spec::Mode;

use super::super::sim::{Simulation, join, publish, set_replicas};
use crate::ext::TaskExt;

#[test]
fn scaling_keeps_tasks_evenly_distributed() {
    let mut sim = Simulation::new(3);
    sim.service("web", 3, |_| {});
    sim.run();
    sim.update_service("web", |spec| set_replicas(spec, 9));
    sim.run();
    assert_eq!(
        sim.per_node("web").into_values().collect::<Vec<_>>(),
        [3, 3, 3]
    );
    sim.update_service("web", |spec| set_replicas(spec, 3));
    sim.run();
    assert_eq!(
        sim.per_node("web").into_values().collect::<Vec<_>>(),
        [1, 1, 1]
    );
    // Old tasks of removed slots are not kept.
    assert_eq!(sim.tasks("web").len(), 3);
    sim.update_service("web", |spec| set_replicas(spec, 0));
    sim.run();
    assert!(sim.tasks("web").is_empty());
}

#[test]
fn tasks_move_from_drained_and_failed_nodes() {
    let mut sim = Simulation::new(3);
    sim.service("web", 6, |_| {});
    sim.run();
    sim.set_availability("n1", Availability::Drain);
    sim.settle();
    sim.set_node_state("n2", Reachable::Down);
    sim.run();
    assert_eq!(sim.per_node("web"), [("n3".to_owned(), 6)].into());
    sim.set_availability("n1", Availability::Active);
    sim.set_node_state("n2", Reachable::Ready);
    sim.run();
    // Tasks do not move back, as in Docker.
    assert_eq!(sim.per_node("web"), [("n3".to_owned(), 6)].into());
    assert!(
        sim.tasks("web")
            .iter()
            .all(|task| task.should_run() || task.ended())
    );
}

#[test]
fn unschedulable_task_has_a_reason_and_is_scheduled_later() {
    let mut sim = Simulation::new(2);
    sim.service("web", 1, |spec| {
        let placement = spec
            .task
            .get_or_insert_default()
            .placement
            .get_or_insert_default();
        placement.constraints.push("node.labels.disk == ssd".into());
    });
    sim.set_availability("n2", Availability::Pause);
    sim.run();
    assert_eq!(
        sim.tasks("web")[0].status.as_ref().unwrap().err,
        "no suitable node (1 node not available for new tasks; scheduling constraints not satisfied on 1 node)"
    );
    sim.change_node("n1", |node| {
        let annotations = node
            .spec
            .get_or_insert_default()
            .annotations
            .get_or_insert_default();
        annotations.labels.insert("disk".into(), "ssd".into());
    });
    sim.run();
    assert_eq!(sim.per_node("web"), [("n1".to_owned(), 1)].into());
    // When the node no longer meets the constraint, the task is rejected.
    sim.change_node("n1", |node| {
        node.spec.get_or_insert_default().annotations = None;
    });
    sim.run();
    assert!(sim.running("web").is_empty());
    assert!(
        sim.tasks("web")
            .iter()
            .any(|task| task.observed() == TaskState::Rejected)
    );
}

#[test]
fn reservations_host_ports_and_max_replicas_are_respected() {
    let mut sim = Simulation::new(0);
    for id in ["n1", "n2"] {
        sim.node(id, |node| {
            node.description = Some(pb::NodeDescription {
                resources: Some(pb::Resources {
                    nano_cpus: 4_000_000_000,
                    memory_bytes: 1 << 30,
                    ..Default::default()
                }),
                ..Default::default()
            });
        });
    }
    let reserve = |spec: &mut pb::ServiceSpec| {
        spec.task.get_or_insert_default().resources = Some(pb::ResourceRequirements {
            reservations: Some(pb::Resources {
                memory_bytes: 400 << 20,
                ..Default::default()
            }),
            ..Default::default()
        });
    };
    sim.service("big", 5, reserve);
    sim.run();
    assert_eq!(sim.running("big").len(), 4);
    let stuck: Vec<_> = sim
        .tasks("big")
        .into_iter()
        .filter(|t| t.observed() == TaskState::Pending)
        .collect();
    assert_eq!(
        stuck[0].status.as_ref().unwrap().err,
        "no suitable node (insufficient resources on 2 nodes)"
    );

    sim.service("one", 3, |spec| {
        let placement = spec
            .task
            .get_or_insert_default()
            .placement
            .get_or_insert_default();
        placement.max_replicas = 1;
    });
    sim.run();
    assert_eq!(
        sim.per_node("one").into_values().collect::<Vec<_>>(),
        [1, 1]
    );
    sim.service("port", 3, |spec| {
        publish(spec, 9000);
        let ports = &mut spec.endpoint.get_or_insert_default().ports;
        ports[0].set_publish_mode(pb::port_config::PublishMode::Host);
    });
    sim.run();
    assert_eq!(
        sim.per_node("port").into_values().collect::<Vec<_>>(),
        [1, 1]
    );
}

#[test]
fn placement_preference_spreads_tasks_over_a_label() {
    let mut sim = Simulation::new(0);
    for (id, zone) in [("n1", "a"), ("n2", "a"), ("n3", "a"), ("n4", "b")] {
        sim.node(id, |node| {
            let annotations = node
                .spec
                .get_or_insert_default()
                .annotations
                .get_or_insert_default();
            annotations.labels.insert("zone".into(), zone.into());
        });
    }
    sim.service("web", 6, |spec| {
        let placement = spec
            .task
            .get_or_insert_default()
            .placement
            .get_or_insert_default();
        placement.preferences.push(pb::PlacementPreference {
            preference: Some(pb::placement_preference::Preference::Spread(
                pb::SpreadOver {
                    spread_descriptor: "node.labels.zone".into(),
                },
            )),
        });
    });
    sim.run();
    assert_eq!(
        sim.per_node("web").into_values().collect::<Vec<_>>(),
        [1, 1, 1, 3]
    );

    // The zone with fewer tasks has no suitable node left, and the other zone has two.
    sim.set_availability("n1", Availability::Drain);
    sim.set_availability("n4", Availability::Drain);
    sim.run();
    assert_eq!(
        sim.per_node("web"),
        [("n2".to_owned(), 3), ("n3".to_owned(), 3)].into()
    );
}

#[test]
fn global_service_runs_on_every_available_node() {
    let mut sim = Simulation::new(3);
    sim.network("net", |_| {});
    sim.service("agent", 0, |spec| {
        spec.mode = Some(Mode::Global(pb::GlobalService {}));
        join(spec, "net");
    });
    sim.run();
    assert_eq!(
        sim.per_node("agent").into_values().collect::<Vec<_>>(),
        [1, 1, 1]
    );
    sim.node("n4", |_| {});
    sim.set_availability("n1", Availability::Drain);
    sim.set_node_state("n2", Reachable::Down);
    sim.run();
    let nodes = |sim: &Simulation| sim.per_node("agent").into_keys().collect::<Vec<_>>();
    assert_eq!(nodes(&sim), ["n3", "n4"]);
    sim.set_availability("n1", Availability::Active);
    sim.set_node_state("n2", Reachable::Ready);
    sim.run();
    assert_eq!(nodes(&sim), ["n1", "n2", "n3", "n4"]);
    sim.remove(Kind::Service, "agent");
    sim.run();
    assert!(sim.state.tasks.is_empty());
    sim.check_leaks();
}
