//! Allocation of subnets, addresses and ports.

use raft_store::Kind;
use swarm_wire::pb;
use swarm_wire::pb::node_spec::Availability;
use swarm_wire::pb::{IpamConfig, TaskState};

use super::super::sim::{Simulation, join, publish, set_replicas};
use crate::ext::TaskExt;

fn subnet(spec: &mut pb::NetworkSpec, subnet: &str) {
    spec.ipam.get_or_insert_default().configs.push(IpamConfig {
        subnet: subnet.into(),
        ..Default::default()
    });
}

/// Adds a node that runs Pontoon.
fn pontoon_node(sim: &mut Simulation, id: &str) {
    sim.node(id, |node| {
        let description = node.description.get_or_insert_default();
        let engine = description.engine.get_or_insert_default();
        engine.engine_version = "28.5.2+pontoon.0.1.0".into();
        engine.plugins = vec![pb::PluginDescription {
            r#type: "Network".into(),
            name: "overlay".into(),
        }];
    });
}

#[test]
fn service_is_created_addressed_and_scheduled_in_one_commit() {
    let mut sim = Simulation::new(3);
    sim.network("net", |_| {});
    sim.settle();
    sim.service("web", 20, |spec| {
        join(spec, "net");
        publish(spec, 8080);
    });
    assert_eq!(sim.settle(), 1);
    let tasks = sim.tasks("web");
    assert_eq!(tasks.len(), 20);
    for task in tasks {
        assert_eq!(task.observed(), TaskState::Assigned);
        let networks: Vec<_> = task
            .networks
            .iter()
            .map(|n| n.network.as_ref().unwrap().id.as_str())
            .collect();
        assert_eq!(networks, ["ingress", "net"]);
        assert_eq!(task.endpoint, sim.state.services["web"].endpoint);
    }
    sim.run();
    assert_eq!(
        sim.per_node("web").values().copied().collect::<Vec<_>>(),
        [7, 7, 6]
    );
    sim.check_leaks();
}

#[test]
fn networks_get_the_same_subnets_as_from_docker() {
    let mut sim = Simulation::new(1);
    sim.network("first", |_| {});
    sim.network("named", |spec| {
        subnet(spec, "10.99.7.0/24");
        let options = [(ipam::vxlan::IDS_OPTION.to_owned(), "9000".to_owned())];
        spec.driver_config = Some(pb::Driver {
            name: "overlay".into(),
            options: options.into(),
        });
    });
    sim.network("host", |spec| {
        spec.driver_config = Some(pb::Driver {
            name: "host".into(),
            ..Default::default()
        });
    });
    sim.settle();
    let facts = |id: &str| {
        let network = &sim.state.networks[id];
        let configs = &network.ipam.as_ref().unwrap().configs;
        let state = network.driver_state.as_ref().unwrap();
        let vni = state.options.get(ipam::vxlan::IDS_OPTION).cloned();
        let config = configs
            .first()
            .map(|c| (c.subnet.clone(), c.gateway.clone()));
        (state.name.clone(), config, vni)
    };
    let overlay = |subnet: &str, gateway: &str, vni: &str| {
        (
            "overlay".to_owned(),
            Some((subnet.to_owned(), gateway.to_owned())),
            Some(vni.to_owned()),
        )
    };
    assert_eq!(facts("ingress"), overlay("10.0.0.0/24", "10.0.0.1", "4096"));
    assert_eq!(facts("first"), overlay("10.0.1.0/24", "10.0.1.1", "4097"));
    assert_eq!(facts("named"), overlay("10.99.7.0/24", "10.99.7.1", "9000"));
    assert_eq!(facts("host"), ("host".to_owned(), None, None));
    let node = &sim.state.nodes["n1"];
    assert_eq!(node.attachments.len(), 1);
    assert_eq!(node.attachments[0].addresses, ["10.0.0.2/24"]);
}

#[test]
fn node_has_an_address_in_each_network_of_its_tasks() {
    let mut sim = Simulation::new(2);
    sim.network("net", |_| {});
    sim.service("web", 1, |spec| join(spec, "net"));
    sim.run();
    let networks = |sim: &Simulation, node: &str| -> Vec<String> {
        let attachments = &sim.state.nodes[node].attachments;
        attachments
            .iter()
            .map(|a| a.network.as_ref().unwrap().id.clone())
            .collect()
    };
    assert_eq!(networks(&sim, "n1"), ["ingress", "net"]);
    assert_eq!(networks(&sim, "n2"), ["ingress"]);
    sim.remove(Kind::Service, "web");
    sim.run();
    assert_eq!(networks(&sim, "n1"), ["ingress"]);
    sim.check_leaks();
}

#[test]
fn task_waits_with_a_reason_until_a_full_network_has_a_free_address() {
    let mut sim = Simulation::new(1);
    // 16 addresses: network, broadcast, gateway, the service's virtual address, and twelve tasks. The node gets none.
    sim.network("small", |spec| subnet(spec, "10.50.0.0/28"));
    sim.service("web", 13, |spec| join(spec, "small"));
    sim.run();
    assert_eq!(sim.running("web").len(), 12);
    let waiting: Vec<_> = sim
        .tasks("web")
        .into_iter()
        .filter(|t| t.observed() == TaskState::New)
        .collect();
    let [waiting] = waiting.as_slice() else {
        panic!("{waiting:?}");
    };
    assert_eq!(
        waiting.status.as_ref().unwrap().err,
        "no available IPv4 addresses on this network's address pools: small (small): \
         16 addresses of 10.50.0.0/28 in use"
    );
    let waiting = waiting.id.clone();
    let victim = sim.running("web")[0].slot;
    sim.update_service("web", |spec| set_replicas(spec, 12));
    sim.tx(|tx| {
        let state = tx.state().clone();
        let task = state
            .service_tasks("web")
            .find(|task| task.slot == victim)
            .unwrap();
        let mut task = task.as_ref().clone();
        task.set_desired_state(TaskState::Remove);
        task.status.as_mut().unwrap().set_state(TaskState::Shutdown);
        tx.update(task)
    });
    sim.settle();
    assert!(sim.state.tasks[&waiting].observed() >= TaskState::Pending);
    assert_eq!(sim.state.tasks[&waiting].status.as_ref().unwrap().err, "");
}

/// The task that attaches a container on n2 to the network `att`.
fn attach(id: &str, address: &str) -> pb::Task {
    pb::Task {
        id: id.into(),
        node_id: "n2".into(),
        spec: Some(pb::TaskSpec {
            runtime: Some(pb::task_spec::Runtime::Attachment(
                pb::NetworkAttachmentSpec {
                    container_id: "c".into(),
                },
            )),
            networks: vec![pb::NetworkAttachmentConfig {
                target: "att".into(),
                addresses: vec![address.to_owned()]
                    .into_iter()
                    .filter(|a| !a.is_empty())
                    .collect(),
                ..Default::default()
            }],
            ..Default::default()
        }),
        status: Some(pb::TaskStatus::default()),
        desired_state: TaskState::Running.into(),
        ..Default::default()
    }
}

/// The scheduler learns from a diff of two states that the allocator is done with a task. Each id
/// falls between the earlier ones, so some come first in a node of the store's tree that they split.
#[test]
fn each_of_many_attachments_is_assigned_at_once() {
    for order in [[0, 1], [1, 0]] {
        let mut sim = Simulation::new(2);
        sim.network("att", |spec| subnet(spec, "10.99.0.0/16"));
        for n in 0..40 {
            for side in order {
                let id = format!("t{}", [100 + n, 999 - n][side]);
                sim.tx(|tx| tx.create(attach(&id, "")));
                sim.settle();
                assert_eq!(sim.state.tasks[&id].observed(), TaskState::Assigned, "{id}");
            }
        }
    }
}

#[test]
fn attachment_gets_the_requested_address() {
    let mut sim = Simulation::new(2);
    sim.network("att", |spec| {
        spec.attachable = true;
        subnet(spec, "10.99.7.0/24");
    });
    // Standalone containers can be attached on a drained node, too.
    sim.set_availability("n2", Availability::Drain);
    for (id, address) in [
        ("one", "10.99.7.77"),
        ("two", "10.99.7.77"),
        ("three", "10.1.1.1"),
        ("four", ""),
        ("six", "fd77::7"),
    ] {
        sim.tx(|tx| tx.create(attach(id, address)));
    }
    sim.settle();
    let status = |id: &str| sim.state.tasks[id].status.clone().unwrap();
    assert_eq!(status("one").state(), TaskState::Assigned);
    assert_eq!(
        sim.state.tasks["one"].networks[0].addresses,
        ["10.99.7.77/24"]
    );
    assert_eq!(
        status("two").err,
        "Address already in use: 10.99.7.77 on network att (att)"
    );
    assert_eq!(
        status("three").err,
        "invalid address 10.1.1.1: It does not belong to any of this network's subnets"
    );
    assert_eq!(
        status("six").err,
        "invalid address fd77::7: It does not belong to any of this network's subnets"
    );
    assert_eq!(sim.state.tasks["four"].networks[0].addresses.len(), 1);
    sim.remove(Kind::Task, "one");
    sim.settle();
    assert_eq!(sim.state.tasks["two"].observed(), TaskState::Assigned);
    sim.check_leaks();
}

#[test]
fn dual_stack_network_allocates_addresses_of_both_families() {
    let mut sim = Simulation::new(1);
    sim.network("both", |spec| {
        spec.ipv6_enabled = true;
        subnet(spec, "10.77.0.0/24");
        subnet(spec, "fd77::/64");
    });
    // Missing subnets come from the default pools. The IPv6 pool follows from the cluster's id.
    sim.network("any", |spec| spec.ipv6_enabled = true);
    sim.network("half", |spec| {
        spec.ipv6_enabled = true;
        subnet(spec, "fd78::/64");
    });
    for service in ["one", "two"] {
        sim.service(service, 1, |spec| join(spec, "both"));
    }
    sim.run();
    let subnets = |id: &str| -> Vec<String> {
        let ipam = sim.state.networks[id].ipam.clone().unwrap();
        ipam.configs.into_iter().map(|c| c.subnet).collect()
    };
    let any = subnets("any");
    assert_eq!(any[0], "10.0.1.0/24");
    assert!(
        any[1].starts_with("fd") && any[1].ends_with("::/64"),
        "{any:?}"
    );
    assert_eq!(subnets("half"), ["10.0.2.0/24", "fd78::/64"]);
    let options = &sim.state.networks["both"]
        .driver_state
        .as_ref()
        .unwrap()
        .options;
    assert!(
        !options[ipam::vxlan::IDS_OPTION].contains(','),
        "one link for both"
    );
    let addresses = |service: &str| sim.running(service)[0].networks[0].addresses.clone();
    let taken = [addresses("one"), addresses("two")];
    for pair in &taken {
        assert!(
            pair[0].starts_with("10.77.0.") && pair[0].ends_with("/24"),
            "{pair:?}"
        );
        assert!(
            pair[1].starts_with("fd77::") && pair[1].ends_with("/64"),
            "{pair:?}"
        );
    }
    assert_ne!(taken[0][1], taken[1][1]);
    let own = |sim: &Simulation| {
        sim.state.services["one"]
            .endpoint
            .clone()
            .unwrap()
            .virtual_ips
    };
    let before = own(&sim);
    let families: Vec<bool> = before.iter().map(|vip| vip.addr.contains(':')).collect();
    assert_eq!(families, [false, true]);
    sim.change_leader();
    sim.update_service("one", |spec| set_replicas(spec, 2));
    sim.run();
    assert_eq!(own(&sim), before);
    sim.remove(Kind::Service, "one");
    sim.run();
    sim.check_leaks();
}

#[test]
fn networks_with_ipv6_only_or_several_subnets_are_supported() {
    let mut sim = Simulation::new(1);
    pontoon_node(&mut sim, "n2");
    sim.network("only", |spec| {
        spec.ipv6_enabled = true;
        spec.ipv4_disabled = true;
    });
    sim.network("many", |spec| {
        spec.ipv6_enabled = true;
        for each in ["10.77.0.0/30", "10.78.0.0/24", "fd77::/64", "fd78::/64"] {
            subnet(spec, each);
        }
    });
    sim.service("one", 2, |spec| join(spec, "only"));
    sim.service("all", 3, |spec| join(spec, "many"));
    sim.run();
    let allocated = |id: &str| {
        let network = sim.state.networks[id].as_ref().clone();
        let configs = network.ipam.unwrap().configs;
        let vnis = &network.driver_state.unwrap().options[ipam::vxlan::IDS_OPTION];
        (configs.len(), vnis.split(',').count())
    };
    assert_eq!((allocated("only"), allocated("many")), ((1, 1), (4, 1)));
    for task in sim.running("one") {
        let [own] = &task.networks[0].addresses[..] else {
            panic!("{:?}", task.networks);
        };
        assert!(own.starts_with("fd") && own.ends_with("/64"), "{own}");
    }
    let vips = &sim.state.services["one"]
        .endpoint
        .as_ref()
        .unwrap()
        .virtual_ips;
    assert!(
        vips.len() == 1 && vips[0].addr.starts_with("fd"),
        "{vips:?}"
    );
    // The first subnet is full after one task.
    let all = sim.running("all");
    let first = |task: &&pb::Task| task.networks[0].addresses[0].clone();
    let second = all.iter().map(first).filter(|a| a.starts_with("10.78."));
    assert!(second.count() > 1);
    assert!(
        all.iter()
            .all(|task| task.networks[0].addresses[1].starts_with("fd77::"))
    );
    for (service, network) in [("one", "only"), ("all", "many")] {
        // n1 runs Docker, which does not support these networks.
        assert_eq!(
            sim.per_node(service).into_keys().collect::<Vec<_>>(),
            ["n2"]
        );
        let on = |node: &str| {
            let attachments = sim.state.nodes[node].attachments.iter();
            attachments
                .filter(|a| a.network.as_ref().unwrap().id == network)
                .count()
        };
        assert_eq!((on("n1"), on("n2")), (0, 1), "{network}");
    }
    for id in ["one", "all"] {
        sim.remove(Kind::Service, id);
    }
    sim.run();
    sim.check_leaks();
}

#[test]
fn ipv6_only_ingress_is_limited_to_pontoon_nodes() {
    let mut sim = Simulation::new(1);
    pontoon_node(&mut sim, "n2");
    sim.remove(Kind::Network, "ingress");
    sim.network("six", |spec| {
        spec.ingress = true;
        spec.ipv6_enabled = true;
        spec.ipv4_disabled = true;
    });
    sim.service("web", 4, |spec| publish(spec, 8080));
    sim.service("other", 4, |_| {});
    sim.run();
    assert_eq!(sim.per_node("web"), [("n2".to_owned(), 4)].into());
    assert!(sim.per_node("other").contains_key("n1"));
    assert!(sim.state.nodes["n1"].attachments.is_empty());
    sim.set_availability("n2", Availability::Drain);
    sim.run();
    let tasks = sim.tasks("web");
    let mut waiting = tasks.iter().filter(|t| t.observed() == TaskState::Pending);
    assert_eq!(
        waiting.next().unwrap().status.as_ref().unwrap().err,
        "no suitable node (1 node not available for new tasks; network that Docker's engine cannot make on 1 node)"
    );
}

#[test]
fn services_keep_their_ports_and_release_them_when_removed() {
    let mut sim = Simulation::new(1);
    sim.service("web", 1, |spec| {
        publish(spec, 0);
        publish(spec, 8080);
    });
    sim.settle();
    let ports = |sim: &Simulation| -> Vec<u32> {
        let endpoint = sim.state.services["web"].endpoint.as_ref().unwrap();
        endpoint
            .ports
            .iter()
            .map(|port| port.published_port)
            .collect()
    };
    assert_eq!(ports(&sim), [30000, 8080]);
    sim.update_service("web", |spec| set_replicas(spec, 2));
    sim.settle();
    assert_eq!(ports(&sim), [30000, 8080]);
    sim.change_leader();
    sim.settle();
    assert_eq!(ports(&sim), [30000, 8080]);
    sim.service("other", 1, |spec| publish(spec, 8080));
    sim.settle();
    assert_eq!(
        sim.tasks("other")[0].status.as_ref().unwrap().err,
        "service other waits: port '8080' is already in use"
    );
    sim.remove(Kind::Service, "web");
    sim.run();
    assert_eq!(sim.running("other").len(), 1);
    sim.update_service("other", |spec| spec.endpoint = None);
    sim.run();
    assert_eq!(
        sim.state.services["other"].endpoint,
        Some(pb::Endpoint::default())
    );
    sim.check_leaks();
}
