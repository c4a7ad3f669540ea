//! Random sequences of changes: services, nodes, failures, lost commits and changes of leader.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use raft_store::Kind;
use swarm_wire::pb;
use swarm_wire::pb::TaskState;
use swarm_wire::pb::node_spec::Availability;
use swarm_wire::pb::node_status::State as Reachable;
use swarm_wire::pb::service_spec::Mode;
use swarm_wire::pb::update_config::{FailureAction, UpdateOrder};

use crate::allocator::check_addresses;

use super::super::sim::{Simulation, image, join, publish, set_image, set_replicas};
use crate::ext::TaskExt;

#[derive(Clone, Debug)]
enum Op {
    Service {
        id: u8,
        replicas: u64,
        networks: u8,
        port: u32,
    },
    Global {
        id: u8,
    },
    Scale {
        id: u8,
        replicas: u64,
    },
    Image {
        id: u8,
        image: u8,
        start_first: bool,
    },
    RemoveService {
        id: u8,
    },
    /// Fixes the addresses of a service's tasks on its first network, or releases them.
    Fix {
        id: u8,
        first: Option<u8>,
    },
    Network {
        id: u8,
    },
    RemoveNetwork {
        id: u8,
    },
    Reachable {
        node: u8,
        up: bool,
    },
    Available {
        node: u8,
        drain: bool,
    },
    RemoveNode {
        node: u8,
    },
    Fail {
        nth: usize,
    },
    Agents,
    Time {
        seconds: u64,
    },
    Leader,
    LostCommit,
}

fn op() -> impl Strategy<Value = Op> {
    let id = 0..4u8;
    prop_oneof![
        3 => (id.clone(), 0..6u64, 0..8u8, prop_oneof![Just(0), Just(8080), Just(u32::MAX)])
            .prop_map(|(id, replicas, networks, port)| Op::Service { id, replicas, networks, port }),
        1 => id.clone().prop_map(|id| Op::Global { id }),
        2 => (id.clone(), 0..8u64).prop_map(|(id, replicas)| Op::Scale { id, replicas }),
        2 => (id.clone(), 0..3u8, any::<bool>())
            .prop_map(|(id, image, start_first)| Op::Image { id, image, start_first }),
        1 => id.clone().prop_map(|id| Op::RemoveService { id }),
        2 => (id.clone(), proptest::option::of(2..30u8)).prop_map(|(id, first)| Op::Fix { id, first }),
        1 => (0..3u8).prop_map(|id| Op::Network { id }),
        1 => (0..3u8).prop_map(|id| Op::RemoveNetwork { id }),
        2 => (0..4u8, any::<bool>()).prop_map(|(node, up)| Op::Reachable { node, up }),
        1 => (0..4u8, any::<bool>()).prop_map(|(node, drain)| Op::Available { node, drain }),
        1 => (0..4u8).prop_map(|node| Op::RemoveNode { node }),
        2 => any::<usize>().prop_map(|nth| Op::Fail { nth }),
        6 => Just(Op::Agents),
        3 => (1..8u64).prop_map(|seconds| Op::Time { seconds }),
        1 => Just(Op::Leader),
        1 => Just(Op::LostCommit),
    ]
}

fn perform(sim: &mut Simulation, op: &Op) {
    match op {
        Op::Service {
            id,
            replicas,
            networks,
            port,
        } => {
            let id = format!("s{id}");
            let taken = |s: &std::sync::Arc<pb::Service>| {
                let ports = s
                    .spec
                    .iter()
                    .filter_map(|spec| spec.endpoint.as_ref())
                    .flat_map(|e| &e.ports);
                ports.into_iter().any(|p| p.published_port == 8080)
            };
            if sim.state.services.contains_key(&id)
                || *port == 8080 && sim.state.services.values().any(taken)
            {
                return;
            }
            let state = sim.state.clone();
            sim.service(&id, *replicas, |spec| {
                for n in (0..3).filter(|n| networks & (1 << n) != 0) {
                    if let Some(network) = network(&state, n) {
                        join(spec, &network);
                    }
                }
                if *port != u32::MAX {
                    publish(spec, *port);
                }
            });
        }
        Op::Global { id } => {
            let id = format!("s{id}");
            if !sim.state.services.contains_key(&id) {
                sim.service(&id, 0, |spec| {
                    spec.mode = Some(Mode::Global(pb::GlobalService {}))
                });
            }
        }
        Op::Scale { id, replicas } => change_service(sim, *id, |spec| {
            if matches!(spec.mode, Some(Mode::Replicated(_))) {
                set_replicas(spec, *replicas);
            }
        }),
        Op::Image {
            id,
            image,
            start_first,
        } => change_service(sim, *id, |spec| {
            set_image(spec, &format!("i{image}"));
            let update = spec.update.get_or_insert_default();
            update.parallelism = 2;
            update.set_failure_action(FailureAction::Continue);
            update.set_order(if *start_first {
                UpdateOrder::StartFirst
            } else {
                UpdateOrder::StopFirst
            });
        }),
        Op::RemoveService { id } => {
            if sim.state.services.contains_key(&format!("s{id}")) {
                sim.remove(Kind::Service, &format!("s{id}"));
            }
        }
        Op::Fix { id, first } => {
            let id = format!("s{id}");
            let Some(service) = sim.state.services.get(&id) else {
                return;
            };
            let mut spec = service.spec.clone().unwrap();
            let Some(config) = spec.task.as_mut().unwrap().networks.first_mut() else {
                return;
            };
            let network = sim.state.networks.get(&config.target);
            let ipam = network.and_then(|network| network.ipam.as_ref());
            let subnet = ipam.map(|ipam| ipam.configs[0].subnet.clone());
            config.driver_attachment_opts.clear();
            if let (Some(first), Some(subnet)) = (first, subnet) {
                let prefix = subnet.trim_end_matches("0/24");
                let range = format!("{prefix}{first}-{prefix}{}", first + 7);
                config.driver_attachment_opts = [("pontoon.ip".to_owned(), range)].into();
            }
            replace_spec(sim, &id, spec);
        }
        Op::Network { id } => {
            // Ids are never used again.
            if network(&sim.state, *id).is_none() {
                let id = format!("net{id}-{}", sim.state.version);
                sim.network(&id, |_| {});
            }
        }
        Op::RemoveNetwork { id } => {
            let Some(id) = network(&sim.state, *id) else {
                return;
            };
            let used = sim.state.services.values().any(|s| {
                let task = s.spec.as_ref().unwrap().task.as_ref().unwrap();
                task.networks.iter().any(|n| n.target == id)
            });
            let wanted = sim.state.tasks.values().any(|t| {
                t.should_run()
                    && !t.ended()
                    && t.networks
                        .iter()
                        .any(|n| n.network.as_ref().unwrap().id == id)
            });
            if !used && !wanted {
                sim.remove(Kind::Network, &id);
            }
        }
        Op::Reachable { node, up } => with_node(sim, *node, |sim, id| {
            sim.set_node_state(
                id,
                if *up {
                    Reachable::Ready
                } else {
                    Reachable::Down
                },
            );
        }),
        Op::Available { node, drain } => with_node(sim, *node, |sim, id| {
            sim.set_availability(
                id,
                if *drain {
                    Availability::Drain
                } else {
                    Availability::Active
                },
            );
        }),
        Op::RemoveNode { node } => with_node(sim, *node, |sim, id| {
            let tasks: Vec<_> = sim
                .state
                .node_tasks(id)
                .filter(|t| !t.ended())
                .cloned()
                .collect();
            sim.tx(|tx| {
                for task in tasks {
                    let mut task = task.as_ref().clone();
                    task.status
                        .get_or_insert_default()
                        .set_state(TaskState::Orphaned);
                    tx.update(task)?;
                }
                tx.remove(Kind::Node, id)
            });
        }),
        Op::Fail { nth } => {
            let running: Vec<_> = sim
                .state
                .tasks
                .values()
                .filter(|task| task.observed() == TaskState::Running)
                .cloned()
                .collect();
            if let Some(task) = running.get(nth % running.len().max(1)) {
                let mut task = task.as_ref().clone();
                task.status
                    .get_or_insert_default()
                    .set_state(TaskState::Failed);
                sim.tx(|tx| tx.update(task));
            }
        }
        Op::Agents => sim.step_agents(),
        Op::Time { seconds } => sim.advance(*seconds),
        Op::Leader => sim.change_leader(),
        Op::LostCommit => {
            // The transaction of this pass is never committed.
            let mut tx = raft_store::Tx::new(sim.state.clone(), sim.now);
            let mut n = 0;
            let mut new_id = || {
                n += 1;
                format!("lost{n}")
            };
            let mut pass = crate::pass::Pass::new(&mut tx, sim.now, &mut new_id);
            let written = sim.reconciler.run(&mut pass);
            written.unwrap();
        }
    }
}

fn network(state: &raft_store::State, n: u8) -> Option<String> {
    let mut ids = state.networks.values().map(|network| &network.id);
    ids.find(|id| id.starts_with(&format!("net{n}-"))).cloned()
}

fn change_service(sim: &mut Simulation, id: u8, f: impl FnOnce(&mut pb::ServiceSpec)) {
    let id = format!("s{id}");
    if let Some(service) = sim.state.services.get(&id) {
        let mut spec = service.spec.clone().unwrap();
        f(&mut spec);
        replace_spec(sim, &id, spec);
    }
}

/// Updates a service unless a manager would refuse the new spec.
fn replace_spec(sim: &mut Simulation, id: &str, new: pb::ServiceSpec) {
    if check_addresses(&sim.state, &new, id).is_ok() {
        sim.update_service(id, |spec| *spec = new);
    }
}

fn with_node(sim: &mut Simulation, node: u8, f: impl FnOnce(&mut Simulation, &str)) {
    let id = format!("n{node}");
    if sim.state.nodes.contains_key(&id) {
        f(sim, &id);
    }
}

/// Applies the changes, then makes all nodes available and checks that every service has exactly the tasks it asks for.
fn check_convergence(ops: &[Op]) -> Simulation {
    let mut sim = Simulation::new(4);
    for op in ops {
        perform(&mut sim, op);
        sim.settle();
        sim.check_leaks();
    }
    let nodes: Vec<_> = sim.state.nodes.values().map(|n| n.id.clone()).collect();
    for node in &nodes {
        sim.set_node_state(node, Reachable::Ready);
        sim.set_availability(node, Availability::Active);
    }
    sim.node("spare", |_| {});
    let nodes = nodes.len() + 1;
    sim.run();
    sim.check_leaks();
    for service in sim.state.services.values() {
        let wanted = match service.spec.as_ref().unwrap().mode.as_ref().unwrap() {
            Mode::Replicated(mode) => mode.replicas as usize,
            _ => nodes,
        };
        assert_eq!(sim.running(&service.id).len(), wanted, "{}", service.id);
        let wanted_tasks = sim
            .tasks(&service.id)
            .into_iter()
            .filter(|task| task.should_run());
        assert_eq!(wanted_tasks.count(), wanted, "{}", service.id);
        for task in sim.running(&service.id) {
            assert_eq!(
                task.spec.as_ref().map(image),
                service.spec.as_ref().unwrap().task.as_ref().map(image)
            );
        }
    }
    for task in sim.state.tasks.values() {
        assert!(
            sim.state.services.contains_key(&task.service_id),
            "task {} of a removed service is left",
            task.id
        );
    }
    sim
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_sequence_of_changes_converges(ops in proptest::collection::vec(op(), 1..60)) {
        check_convergence(&ops);
    }
}

#[test]
fn simulation_is_deterministic() {
    let ops = [
        Op::Network { id: 0 },
        Op::Service {
            id: 0,
            replicas: 5,
            networks: 1,
            port: 0,
        },
        Op::Agents,
        Op::Reachable { node: 1, up: false },
        Op::Image {
            id: 0,
            image: 1,
            start_first: false,
        },
        Op::Agents,
        Op::Time { seconds: 3 },
        Op::Fail { nth: 2 },
    ];
    let (one, two) = (check_convergence(&ops), check_convergence(&ops));
    assert!(one.state.diff(&two.state).is_empty());
}
