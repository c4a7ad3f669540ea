//! A managed network and IPAM plugin on nodes of both engines, under both leaders.

use std::collections::BTreeSet;

use lab::Host;

use crate::common::container::{address, can_ping};
use crate::common::mixed_swarm::Engine::{Docker, Pontoon};
use crate::common::mixed_swarm::{
    TIMEOUT, container_of, create_service, hosts, swarm_join_as, wait_for_connectivity,
    wait_for_service,
};
use crate::common::plugin::Plugin;
use crate::common::swarm::remove_network;
use crate::common::{Shell as _, eventually_eq, swarm_init, wait_until};

/// Creates a network and a service with a task on each host. Returns the tasks' addresses on the network `shared`.
fn deploy(leader: &Host, hosts: &[Host], name: &str, network: &str) -> BTreeSet<String> {
    leader.ok(&format!("docker network create {network} {name}"));
    let mut options = format!("--mode global --endpoint-mode dnsrr --network {name}");
    if name != "shared" {
        options += " --network shared";
    }
    create_service(leader, name, &options, "sleep 1d");
    wait_for_service(leader, name, "2/2");
    let [near, far] = [0, 1].map(|n| container_of(&hosts[n], name));
    let target = address(&hosts[1], &far, name);
    wait_until(TIMEOUT, "the tasks reach each other", || {
        can_ping(&hosts[0], &near, &target)
    });
    let of_task = |host: &Host| address(host, &container_of(host, name), "shared");
    hosts.iter().map(of_task).collect()
}

fn hand_over(old: &Host, new: &Host) {
    let done = |line: String| wait_until(2 * TIMEOUT, &line, || old.sh(&line).status == 0);
    done(format!("docker node promote {}", new.name));
    eventually_eq(2 * TIMEOUT, 2, || {
        let states = new
            .sh("docker node ls --format '{{.ManagerStatus}}'")
            .stdout;
        states.matches("Leader").count() + states.matches("Reachable").count()
    });
    done(format!("docker node demote {}", old.name));
    eventually_eq(
        2 * TIMEOUT,
        ["Ready ", "Ready Leader"].map(String::from).into(),
        || {
            let states = new.sh("docker node ls --format '{{.Status}} {{.ManagerStatus}}'");
            BTreeSet::from_iter(states.stdout.lines().map(String::from))
        },
    );
}

#[lab::test(full)]
fn global_plugin_networks_pass_between_the_leaders_of_both_engines() {
    let (lab, nodes) = hosts([Docker, Pontoon]);
    let [docker, pontoon] = &nodes;
    // Where br_netfilter is loaded, Docker's FORWARD policy also drops packets on a plugin's bridge.
    docker.ok("iptables -I FORWARD -j ACCEPT");
    let start = |host: &Host| Plugin::start_global(host, &host.dir().join("real"), "ref", &nodes);
    let (of_docker, of_pontoon) = (start(docker), start(pontoon));
    of_docker.install("fabric");
    swarm_init(docker);
    docker.ok("docker swarm update --dispatcher-heartbeat 10s");
    assert_eq!(swarm_join_as("worker", pontoon, docker).status, 0);
    of_pontoon.install("fabric");

    let both = "-d fabric:latest --ipam-driver fabric:latest --subnet 10.77.0.0/24";
    let mut addresses = deploy(docker, &nodes, "shared", both);
    wait_for_connectivity(&nodes, "shared", &["shared"]);
    let tasks = || nodes.each_ref().map(|host| container_of(host, "shared"));
    let before = tasks();

    hand_over(docker, pontoon);
    for address in &addresses {
        of_pontoon.wait_for("IpamDriver.RequestAddress", |body| {
            body["Address"] == *address
        });
    }
    let driver = "-d fabric:latest -o vni=4712";
    addresses.extend(deploy(pontoon, &nodes, "second", driver));
    let ipam = "-d overlay --ipam-driver fabric:latest --subnet 10.78.0.0/24";
    addresses.extend(deploy(pontoon, &nodes, "third", ipam));
    assert_eq!(addresses.len(), 6, "{addresses:?}");
    for address in &addresses {
        assert!(can_ping(docker, &before[0], address), "{address}");
    }

    hand_over(pontoon, docker);
    of_docker.wait_for("NetworkDriver.AllocateNetwork", |body| {
        body["Options"]["vni"] == "4712"
    });
    for network in ["second", "third"] {
        let options = format!("--mode global --endpoint-mode dnsrr --network {network}");
        create_service(docker, &format!("late-{network}"), &options, "sleep 1d");
        wait_for_service(docker, &format!("late-{network}"), "2/2");
    }
    for network in ["second", "third"] {
        let old = address(docker, &container_of(docker, network), network);
        let late = container_of(pontoon, &format!("late-{network}"));
        wait_until(TIMEOUT, "a new task reaches an old one", || {
            can_ping(pontoon, &late, &old)
        });
    }
    assert_eq!(tasks(), before);

    docker.ok("docker service rm shared second third late-second late-third");
    // dockerd needs the plugin until its tasks have ended.
    eventually_eq(TIMEOUT, String::new(), || {
        docker.ok("docker node ps -q h1 h2")
    });
    for network in ["shared", "second", "third"] {
        remove_network(TIMEOUT, docker, network);
    }
    for host in &nodes {
        eventually_eq(TIMEOUT, String::new(), || {
            host.ok("ip -o link | grep ' rb' || true")
        });
        host.ok("docker plugin disable -f fabric");
    }
    drop((of_docker, of_pontoon));
    lab.assert_clean();
}
