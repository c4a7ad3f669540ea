//! Updates whose new tasks need what the old tasks hold.

use swarm_wire::pb;
use swarm_wire::pb::update_config::UpdateOrder;
use swarm_wire::pb::update_status::UpdateState;

use super::super::sim::{Simulation, image, join, publish, set_image, set_replicas};
use crate::ext::TaskExt;

/// Something of which the swarm has enough for two tasks.
#[derive(Clone, Copy, Debug)]
enum Scarce {
    HostPort,
    Memory,
    Replicas,
    Address,
}

const ALL: [Scarce; 4] = [
    Scarce::HostPort,
    Scarce::Memory,
    Scarce::Replicas,
    Scarce::Address,
];

fn memory() -> Option<pb::Resources> {
    Some(pb::Resources {
        memory_bytes: 1 << 30,
        ..Default::default()
    })
}

fn placement(spec: &mut pb::ServiceSpec) -> &mut pb::Placement {
    spec.task
        .get_or_insert_default()
        .placement
        .get_or_insert_default()
}

fn need(spec: &mut pb::ServiceSpec, scarce: Scarce) {
    match scarce {
        Scarce::HostPort => {
            publish(spec, 8080);
            let port = &mut spec.endpoint.get_or_insert_default().ports[0];
            port.set_publish_mode(pb::port_config::PublishMode::Host);
        }
        Scarce::Memory => {
            let task = spec.task.get_or_insert_default();
            task.resources.get_or_insert_default().reservations = memory();
        }
        Scarce::Replicas => placement(spec).max_replicas = 1,
        Scarce::Address => join(spec, "small"),
    }
}

/// Runs the service `web`, whose two tasks are updated at once.
fn full_swarm(scarce: Scarce, order: UpdateOrder) -> Simulation {
    let mut sim = Simulation::new(0);
    for id in ["n1", "n2"] {
        sim.node(id, |node| {
            node.description.get_or_insert_default().resources = memory()
        });
    }
    // The six addresses are for the gateway, the service, two tasks and two nodes.
    sim.network("small", |spec| {
        spec.ipam
            .get_or_insert_default()
            .configs
            .push(pb::IpamConfig {
                subnet: "10.50.0.0/29".into(),
                ..Default::default()
            });
    });
    sim.service("web", 2, |spec| {
        need(spec, scarce);
        spec.update.get_or_insert_default().set_order(order);
    });
    sim.run();
    sim
}

fn images(sim: &Simulation) -> Vec<&str> {
    let tasks = sim.running("web").into_iter();
    tasks
        .map(|task| image(task.spec.as_ref().unwrap()))
        .collect()
}

#[test]
fn blocked_start_first_update_stops_one_old_task_at_a_time() {
    for scarce in ALL {
        let mut sim = full_swarm(scarce, UpdateOrder::StartFirst);
        sim.update_service("web", |spec| set_image(spec, "b"));
        sim.settle();
        let mut new = sim.tasks("web");
        new.retain(|task| task.observed() < pb::TaskState::Running);
        assert!(
            new.iter()
                .all(|task| task.desired_state() == pb::TaskState::Ready),
            "{scarce:?}"
        );
        for _ in 0..40 {
            assert!(!images(&sim).is_empty(), "{scarce:?}");
            sim.step_agents();
            sim.settle();
        }
        assert_eq!(images(&sim), ["b", "b"], "{scarce:?}");
        sim.check_leaks();
    }
}

#[test]
fn old_tasks_stay_if_the_new_ones_fit_nowhere() {
    for scarce in ALL {
        let mut sim = full_swarm(scarce, UpdateOrder::StartFirst);
        sim.update_service("web", |spec| {
            set_image(spec, "b");
            placement(spec).platforms.push(pb::Platform {
                os: "windows".into(),
                ..Default::default()
            });
        });
        sim.run();
        assert_eq!(images(&sim), ["a", "a"], "{scarce:?}");
        sim.check_leaks();
    }
}

#[test]
fn update_passes_over_replicas_that_never_fitted() {
    for scarce in [Scarce::HostPort, Scarce::Memory, Scarce::Replicas] {
        for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
            let mut sim = full_swarm(scarce, order);
            sim.update_service("web", |spec| set_replicas(spec, 4));
            sim.run();
            sim.update_service("web", |spec| {
                set_image(spec, "b");
                spec.update.get_or_insert_default().parallelism = 1;
            });
            sim.run();
            assert_eq!(images(&sim), ["b", "b"], "{scarce:?} {order:?}");
            let status = sim.state.services["web"].update_status.as_ref().unwrap();
            assert_eq!(
                status.state(),
                UpdateState::Completed,
                "{scarce:?} {order:?}"
            );
        }
    }
}

#[test]
fn repeated_updates_that_fit_nowhere_stop_only_one_task() {
    let mut sim = full_swarm(Scarce::HostPort, UpdateOrder::StopFirst);
    for name in ["b", "c"] {
        sim.update_service("web", |spec| {
            set_image(spec, name);
            spec.update.get_or_insert_default().parallelism = 1;
            placement(spec).platforms = vec![pb::Platform {
                os: "windows".into(),
                ..Default::default()
            }];
        });
        sim.run();
        assert_eq!(images(&sim), ["a"]);
    }
}

#[test]
fn waiting_service_does_not_take_what_an_update_releases() {
    for scarce in [Scarce::HostPort, Scarce::Memory, Scarce::Address] {
        for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
            let mut sim = full_swarm(scarce, order);
            sim.service("rival", 2, |spec| need(spec, scarce));
            sim.run();
            sim.update_service("web", |spec| set_image(spec, "b"));
            sim.run();
            assert_eq!(images(&sim), ["b", "b"], "{scarce:?} {order:?}");
            sim.check_leaks();
        }
    }
}

#[test]
fn replaced_tasks_that_never_had_a_node_release_their_addresses() {
    let mut sim = full_swarm(Scarce::Address, UpdateOrder::StopFirst);
    for name in ["b", "c", "d"] {
        sim.update_service("web", |spec| {
            set_image(spec, name);
            placement(spec).constraints = vec!["node.id == n3".into()];
        });
        sim.run();
    }
    sim.update_service("web", |spec| placement(spec).constraints.clear());
    sim.run();
    assert_eq!(images(&sim), ["d", "d"]);
    sim.check_leaks();
}
