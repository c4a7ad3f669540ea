//! Swarm networks with a local driver (`--scope swarm -d macvlan`): each node creates its own part, with settings and addresses
//! from a network made there with `--config-only`.

use std::collections::BTreeSet;

use crate::common::container::{address, can_ping, resolve, run};
use crate::common::error_table::{assert_errors, row};
use crate::common::mixed_swarm::Engine::{Docker, Pontoon};
use crate::common::mixed_swarm::{TIMEOUT, swarm, wait_for_service};
use crate::common::swarm::{CREATE_SERVICE, network_names, node_id, task_on};
use crate::common::{
    Shell as _, TestLab, eventually_eq, skip_on_docker, skip_part_on_docker, start_daemon,
    wait_until,
};
use lab::Host;

/// Creates the config-only network `lan-part`: a range of addresses on the lab's first segment.
fn create_config_network(host: &Host) {
    let range = if host.name == "h1" { 128 } else { 192 };
    host.ok(&format!(
        "docker network create --config-only --subnet 198.18.1.0/24 --gateway 198.18.1.1 --ip-range 198.18.1.{range}/26 \
         -o parent=eth0 lan-part"
    ));
}

#[lab::test(full)]
fn macvlan_connects_services_of_all_nodes() {
    let lab = TestLab::swarm(&[2]);
    assert_services_share_segment("macvlan", &lab.hosts());
    lab.assert_clean();
}

#[lab::test(full)]
fn macvlan_includes_a_docker_worker() {
    let (lab, nodes) = swarm([Pontoon, Docker]);
    assert_services_share_segment("macvlan", &nodes);
    lab.assert_clean();
}

#[lab::test(full)]
fn macvlan_of_a_docker_manager_includes_a_pontoon_worker() {
    let (lab, nodes) = swarm([Docker, Pontoon]);
    assert_services_share_segment("macvlan", &nodes);
    lab.assert_clean();
}

#[lab::test(full)]
fn ipvlan_connects_services_of_all_nodes_or_reports_why_not() {
    let lab = TestLab::swarm(&[2]);
    let nodes = lab.hosts();
    let h1 = &nodes[0];
    let probe = h1.sh("ip link add probe type ipvlan").stderr;
    if !probe.contains("Unknown device type") {
        assert_services_share_segment("ipvlan", &nodes);
        return lab.assert_clean();
    }
    lab::skip("this kernel has no ipvlan: only the error was checked");
    // Managers do not know other nodes' kernels: a task reports the error when its node creates the network.
    nodes.iter().for_each(create_config_network);
    h1.ok("docker network create -d ipvlan --scope swarm --config-from lan-part lan");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --restart-condition none --network lan busybox sleep 3600"
    ));
    let refusal =
        "this kernel has no ipvlan devices: load the module ipvlan or use a kernel built with it";
    let errors = "docker service ps --no-trunc --format '{{.Error}}' web";
    wait_until(TIMEOUT, refusal, || {
        skip_part_on_docker() || h1.ok(errors).contains(refusal)
    });
    lab.assert_clean();
}

fn assert_services_share_segment(driver: &str, nodes: &[Host; 2]) {
    let [h1, h2] = nodes;
    nodes.iter().for_each(create_config_network);
    h1.ok(&format!(
        "docker network create -d {driver} --scope swarm --attachable --config-from lan-part lan"
    ));
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --mode global --network name=lan,alias=www busybox sleep 3600"
    ));
    wait_for_service(h1, "web", "2/2");
    let tasks: Vec<String> = nodes.iter().map(|node| task_on(node, "web")).collect();
    let addresses: Vec<String> = std::iter::zip(nodes, &tasks)
        .map(|(node, task)| address(node, task, "lan"))
        .collect();
    for (address, range) in addresses.iter().zip([128_u8, 192]) {
        let last: u8 = address.rsplit_once('.').unwrap().1.parse().unwrap();
        assert!((range..=range + 63).contains(&last), "{addresses:?}");
    }
    for (node, task) in std::iter::zip(nodes, &tasks) {
        for name in ["web", "www", "tasks.web"] {
            let all: BTreeSet<_> = addresses.iter().cloned().collect();
            eventually_eq(TIMEOUT, all, || resolve(node, task, name));
        }
        for address in &addresses {
            wait_until(TIMEOUT, "the task reaches every task", || {
                can_ping(node, task, address)
            });
        }
        assert!(network_names(node).contains("lan"));
        // `inspect` shows the node's own settings.
        let shown = "docker network inspect -f '{{.Driver}} {{.Scope}} {{.ConfigFrom.Network}} {{(index .IPAM.Config 0).Subnet}}' lan";
        let expected = format!("{driver} swarm lan-part 198.18.1.0/24");
        assert_eq!(node.ok(shown), expected);
    }
    // A standalone container on the worker.
    run(h2, "c1", "--network lan");
    let own = address(h2, "c1", "lan");
    assert!(!addresses.contains(&own));
    wait_until(
        TIMEOUT,
        "the container reaches a task on the other node",
        || can_ping(h2, "c1", &addresses[0]),
    );
    eventually_eq(TIMEOUT, [own].into(), || resolve(h1, &tasks[0], "c1"));

    assert_errors(
        h1,
        &[
            row(
                "docker network rm lan-part",
                1,
                "error while removing network: configuration network \"lan-part\" is in use",
            ),
            row(
                "docker network rm lan",
                1,
                "rpc error: code = FailedPrecondition desc = network <id> is in use by service <id>",
            ),
        ],
    );
    h2.ok("docker rm -f c1");
    h1.ok("docker service rm web");
    wait_until(
        TIMEOUT,
        "the worker removes the network after its last task",
        || !network_names(h2).contains("lan"),
    );
    wait_until(TIMEOUT, "the network is removed", || {
        h1.sh("docker network rm lan").status == 0
    });
    for node in nodes {
        wait_until(TIMEOUT, "the config-only network is removed", || {
            node.sh("docker network rm lan-part").status == 0
        });
    }
}

#[lab::test(full)]
fn swarm_scoped_bridge_exists_on_each_node() {
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker network create -d bridge --scope swarm --attachable inner");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --mode global --network inner --publish mode=host,published=8080,target=80 \
         busybox sh -c 'hostname >/index.html; exec httpd -f -p 80'"
    ));
    wait_for_service(&h1, "web", "2/2");
    let outside = lab.outside();
    for node in [&h1, &h2] {
        let task = task_on(node, "web");
        run(node, "c1", "--network inner");
        let own = address(node, &task, "inner");
        if !skip_part_on_docker() {
            // In 20.10 services resolve only on networks that connect nodes.
            eventually_eq(TIMEOUT, [own].into(), || resolve(node, "c1", "web"));
        }
        // The bridge itself leads outside, so there is no interface on docker_gwbridge.
        let links = node.ok("docker exec c1 ls /sys/class/net");
        assert!(!links.contains("eth1"), "{links}");
        wait_until(TIMEOUT, "the port published in host mode answers", || {
            outside
                .sh(&format!("wget -qO- -T1 http://{}:8080/", node.addr))
                .stdout
                .trim()
                == &task[..12]
        });
        node.ok("docker rm -f c1");
    }
    // A restarted daemon keeps the network and its addresses.
    if !skip_part_on_docker() {
        let task = task_on(&h2, "web");
        let own = address(&h2, &task, "inner");
        h2.kill_daemon().unwrap();
        start_daemon(&h2, &[]);
        run(&h2, "c2", "--network inner");
        assert_eq!(address(&h2, &task, "inner"), own);
        wait_until(TIMEOUT, "a new container reaches the task", || {
            can_ping(&h2, "c2", &own)
        });
        h2.ok("docker rm -f c2");
    }
    h1.ok("docker service rm web");
    wait_until(
        TIMEOUT,
        "the worker removes the bridge after its last task",
        || !network_names(&h2).contains("inner"),
    );
    wait_until(TIMEOUT, "the network is removed", || {
        h1.sh("docker network rm inner").status == 0
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn invalid_node_local_networks_are_refused() {
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    let of = "docker network create --scope swarm";
    assert_errors(
        &h2,
        &[row(
            "docker network create -d macvlan --scope swarm n",
            1,
            "Cannot create a multi-host network from a worker node. Please create the network from a manager node.",
        )],
    );
    // Docker creates all of these networks except the second, and ignores their settings.
    if !skip_part_on_docker() {
        let shared = "the nodes of a swarm share the addresses of a macvlan network: give each node its part by a network made there with --config-only, and name that with --config-from";
        assert_errors(
            &h1,
            &[
                row(
                    "docker network create --scope swarm -d macvlan --config-from nope n",
                    1,
                    "configuration network \"nope\" does not exist",
                ),
                row(
                    "docker network create --scope swarm -d null n",
                    1,
                    "only one instance of \"null\" network is allowed",
                ),
                row(
                    "docker network create --scope swarm -d macvlan -o parent=eth0 n",
                    1,
                    shared,
                ),
                row(
                    "docker network create --scope swarm -d macvlan --subnet 198.18.1.0/24 n",
                    1,
                    shared,
                ),
                row(
                    "docker network create --scope swarm -d host n",
                    1,
                    "only one instance of \"host\" network is allowed",
                ),
            ],
        );
    }
    // A task on a node without the config-only network reports that.
    h1.ok("docker network create --config-only part");
    h1.ok(&format!("{of} -d bridge --config-from part n"));
    let node = node_id(&h2);
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --restart-condition none --constraint node.id=={node} --network n busybox sleep 3600"
    ));
    let errors = "docker service ps --no-trunc --format '{{.Error}}' web";
    let missing = "configuration network \"part\" does not exist";
    wait_until(TIMEOUT, missing, || h1.ok(errors).contains(missing));
    lab.assert_clean();
}

#[lab::test(full)]
fn tasks_on_nodes_with_the_same_range_get_different_addresses() {
    if skip_on_docker("Docker's nodes each begin with the range's first address") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let nodes: [Host; 2] = lab.hosts();
    for node in &nodes {
        node.ok("docker network create --config-only --subnet 198.18.1.0/24 --ip-range 198.18.1.192/27 -o parent=eth0 part");
    }
    let manager = &nodes[0];
    manager.ok("docker network create -d macvlan --scope swarm --config-from part lan");
    manager.ok(&format!(
        "{CREATE_SERVICE} --name web --replicas 4 --network lan busybox sleep 3600"
    ));
    let addresses = "for id in $(docker ps -q); do docker exec $id ip -4 -o address show eth0; done | grep -o '198[0-9.]*/24'";
    for _ in 0..2 {
        wait_for_service(manager, "web", "4/4");
        let all = String::from_iter(nodes.iter().map(|node| node.sh(addresses).stdout));
        assert_eq!(BTreeSet::from_iter(all.lines()).len(), 4, "{all}");
        manager.ok("docker service update -q --force --update-parallelism 0 --update-order start-first web");
    }
    lab.assert_clean();
}
