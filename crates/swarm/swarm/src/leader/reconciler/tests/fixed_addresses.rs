//! Addresses that users fix for a service's tasks.

use std::collections::BTreeMap;

use swarm_wire::pb;
use swarm_wire::pb::TaskState;
use swarm_wire::pb::node_spec::Availability;
use swarm_wire::pb::node_status::State as Reachable;
use swarm_wire::pb::service_spec::Mode;
use swarm_wire::pb::update_config::UpdateOrder;

use super::super::sim::{Simulation, join, join_at, set_image, set_replicas};
use crate::allocator::check_addresses;
use crate::ext::TaskExt;

/// Nodes, and the network `net` with the subnet 10.0.1.0/24.
fn simulation(nodes: usize) -> Simulation {
    let mut sim = Simulation::new(nodes);
    sim.network("net", |_| {});
    sim.settle();
    sim
}

/// Addresses of the running tasks by slot.
fn addresses(sim: &Simulation, service: &str) -> BTreeMap<u64, String> {
    let running = sim.running(service).into_iter();
    running
        .map(|task| (task.slot, task.networks[0].addresses[0].clone()))
        .collect()
}

fn slots<const N: usize>(expected: [(u64, &str); N]) -> BTreeMap<u64, String> {
    let expected = expected.into_iter();
    expected
        .map(|(slot, address)| (slot, format!("{address}/24")))
        .collect()
}

#[test]
fn each_slot_keeps_its_address() {
    let mut sim = simulation(3);
    sim.service("db", 3, |spec| join_at(spec, "net", "10.0.1.20-10.0.1.22"));
    sim.run();
    let all = slots([(1, "10.0.1.20"), (2, "10.0.1.21"), (3, "10.0.1.22")]);
    assert_eq!(addresses(&sim, "db"), all);

    sim.set_node_state("n2", Reachable::Down);
    sim.run();
    assert_eq!(addresses(&sim, "db"), all, "after the death of a node");
    // The old task is still running there when the node comes back.
    sim.set_node_state("n2", Reachable::Ready);
    sim.change_leader();
    sim.run();
    assert_eq!(addresses(&sim, "db"), all);
    sim.set_availability("n1", Availability::Drain);
    sim.run();
    assert_eq!(addresses(&sim, "db"), all, "after draining a node");
    sim.update_service("db", |spec| set_image(spec, "b"));
    sim.run();
    assert_eq!(addresses(&sim, "db"), all, "after an update");

    sim.update_service("db", |spec| set_replicas(spec, 1));
    sim.run();
    assert_eq!(addresses(&sim, "db"), slots([(1, "10.0.1.20")]));
    // Nobody else gets the addresses of the range, also while they are not used.
    sim.service("web", 100, |spec| join(spec, "net"));
    sim.run();
    sim.update_service("db", |spec| set_replicas(spec, 3));
    sim.run();
    assert_eq!(addresses(&sim, "db"), all, "after scaling down and up");
    sim.remove(raft_store::Kind::Service, "db");
    sim.run();
    sim.check_leaks();
}

#[test]
fn successor_is_prepared_while_the_old_task_stops() {
    let mut sim = simulation(1);
    sim.service("db", 1, |spec| join_at(spec, "net", "10.0.1.20"));
    sim.run();
    let old = sim.running("db")[0].id.clone();
    sim.update_service("db", |spec| set_image(spec, "b"));
    sim.settle();
    let new = |sim: &Simulation| {
        let tasks = sim.tasks("db");
        let new = tasks.into_iter().find(|task| task.id != old).unwrap();
        (new.observed(), new.desired_state())
    };
    assert_eq!(new(&sim), (TaskState::Assigned, TaskState::Ready));
    // It does not start before the old one has stopped, however long that takes.
    sim.advance(600);
    sim.settle();
    assert_eq!(new(&sim), (TaskState::Assigned, TaskState::Ready));
    sim.run();
    assert_eq!(new(&sim), (TaskState::Running, TaskState::Running));
    assert_eq!(addresses(&sim, "db"), slots([(1, "10.0.1.20")]));
}

#[test]
fn address_stays_with_a_task_whose_daemon_is_away() {
    let mut sim = simulation(1);
    sim.service("db", 1, |spec| join_at(spec, "net", "10.0.1.20"));
    sim.run();
    sim.node("n2", |_| {});
    sim.set_node_state("n1", Reachable::Disconnected);
    sim.update_service("db", |spec| set_image(spec, "b"));
    sim.run();
    assert_eq!(addresses(&sim, "db"), slots([]));
    sim.set_node_state("n1", Reachable::Down);
    sim.run();
    assert_eq!(addresses(&sim, "db"), slots([(1, "10.0.1.20")]));
}

#[test]
fn running_service_can_fix_its_present_address() {
    let mut sim = simulation(2);
    sim.service("db", 1, |spec| join(spec, "net"));
    sim.run();
    let present = addresses(&sim, "db");
    let address = present[&1].trim_end_matches("/24").to_owned();
    sim.update_service("db", |spec| {
        spec.task.as_mut().unwrap().networks.clear();
        join_at(spec, "net", &address);
    });
    let service = sim.state.services["db"].clone();
    let checked = check_addresses(&sim.state, service.spec.as_ref().unwrap(), "db");
    assert_eq!(checked, Ok(()));
    sim.run();
    assert_eq!(addresses(&sim, "db"), present);
    sim.check_leaks();
}

#[test]
fn impossible_addresses_are_refused() {
    let mut sim = simulation(1);
    sim.service("web", 1, |spec| join(spec, "net"));
    sim.service("db", 1, |spec| join_at(spec, "net", "10.0.1.50-10.0.1.59"));
    sim.run();
    let vip = &sim.state.services["web"]
        .endpoint
        .as_ref()
        .unwrap()
        .virtual_ips[0]
        .addr;
    let vip = vip.trim_end_matches("/24");
    let task = addresses(&sim, "web")[&1]
        .trim_end_matches("/24")
        .to_owned();
    let node = &sim.state.nodes["n1"].attachments[1].addresses[0];
    let node = node.trim_end_matches("/24");
    let check = |value: &str, f: &dyn Fn(&mut pb::ServiceSpec)| {
        let mut spec = pb::ServiceSpec::default();
        set_replicas(&mut spec, 2);
        join_at(&mut spec, "net", value);
        f(&mut spec);
        check_addresses(&sim.state, &spec, "").unwrap_err()
    };
    let why = |value: &str| {
        let error = check(value, &|_| {});
        let prefix = "driver option pontoon.ip on network net: ";
        error.trim_prefix(prefix).to_owned()
    };
    let from = |first: &str| {
        let (prefix, last) = first.rsplit_once('.').unwrap();
        format!("{first}-{prefix}.{}", last.parse::<u8>().unwrap() + 1)
    };
    assert_eq!(why("10.0.1.60"), "2 replicas need 2 addresses, not 1");
    assert_eq!(
        why("10.0.2.60-10.0.2.61"),
        "invalid address 10.0.2.60: It does not belong to any of this network's subnets"
    );
    assert_eq!(
        why("10.0.1.1-10.0.1.2"),
        "Address already in use: 10.0.1.1 on network net (net)"
    );
    assert_eq!(
        why(&from(vip)),
        format!("address {vip} is in use by service web")
    );
    let id = &sim.running("web")[0].id;
    assert_eq!(
        why(&from(&task)),
        format!("address {task} is in use by task web.1.{id}")
    );
    assert!(why(&from(node)).contains(&format!("address {node} is in use by ")));
    assert_eq!(
        why("10.0.1.49-10.0.1.50"),
        "address 10.0.1.50 is in use by service db"
    );
    assert_eq!(
        why("10.0.1.60-"),
        "invalid driver option pontoon.ip=10.0.1.60-: want an IPv4 address or a range FIRST-LAST"
    );
    assert!(why("10.0.0.0-10.255.0.0").ends_with("more than 4096 addresses"));
    let range = "10.0.1.60-10.0.1.69";
    let global = check(range, &|spec| {
        spec.mode = Some(Mode::Global(pb::GlobalService {}));
    });
    assert!(global.ends_with("only tasks of replicated services can have fixed addresses"));
    let start_first = check(range, &|spec| {
        let update = spec.update.get_or_insert_default();
        update.set_order(UpdateOrder::StartFirst);
    });
    assert!(start_first.ends_with("use stop-first"));
    let unknown = check(range, &|spec| {
        let config = &mut spec.task.as_mut().unwrap().networks[0];
        config.driver_attachment_opts = [("pontoon.ipv4".into(), "10.0.1.60".into())].into();
    });
    assert_eq!(
        unknown,
        "unknown driver option pontoon.ipv4: want pontoon.ip or pontoon.ip6"
    );
}
