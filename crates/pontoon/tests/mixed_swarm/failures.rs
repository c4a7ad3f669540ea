//! Daemon crashes, lost hosts and network partitions in swarms of both engines.

use crate::common::container::{address, can_ping, inspect, resolve, run};
use crate::common::mixed_swarm::Engine::{Docker, Pontoon};
use crate::common::mixed_swarm::{
    Engine, TIMEOUT, create_dnsrr_service, hosts, swarm, wait_for_connectivity, wait_for_same_view,
    wait_for_service,
};
use crate::common::swarm::{change_address, swarm_init, swarm_join, swarm_join_by_route};
use crate::common::{Shell as _, eventually_eq, wait_until};
use lab::Host;

#[lab::test(full)]
fn nodes_recover_from_daemon_crashes_with_a_pontoon_manager() {
    let (lab, nodes) = swarm([Pontoon, Docker]);
    assert_recovery_from_daemon_crashes(&nodes, [Pontoon, Docker]);
    lab.assert_clean();
}

#[lab::test(full)]
fn nodes_recover_from_daemon_crashes_with_a_docker_manager() {
    let (lab, nodes) = swarm([Docker, Pontoon]);
    assert_recovery_from_daemon_crashes(&nodes, [Docker, Pontoon]);
    lab.assert_clean();
}

/// Kills and restarts the daemon of each node; afterwards everything reaches everything again.
fn assert_recovery_from_daemon_crashes(nodes: &[Host; 2], engines: [Engine; 2]) {
    let manager = &nodes[0];
    manager.ok("docker network create -d overlay --attachable net");
    create_dnsrr_service(manager);
    for host in nodes {
        run(host, &format!("c-{}", host.name), "--network net");
    }
    wait_for_service(manager, "rr", "2/2");
    wait_for_connectivity(nodes, "net", &["rr"]);
    for (host, engine) in nodes.iter().zip(engines) {
        let own = format!("c-{}", host.name);
        let before = inspect(host, &own, "{{.State.Pid}}");
        host.kill_daemon().unwrap();
        host.restart_daemon().unwrap();
        match engine {
            // Docker's containers end with their daemon in a swarm. The start needs a manager, and an election takes a while.
            Docker => {
                // While dockerd removes the network of its former task, a start can time out. The next
                // start then asks no manager, and takes an address that another node has.
                wait_until(2 * TIMEOUT, "the node runs a task again", || {
                    !host.ok("docker ps -q -f name=rr").is_empty()
                });
                wait_until(TIMEOUT, "the container starts again", || {
                    host.sh(&format!("docker start {own}")).status == 0
                });
            }
            Pontoon => assert_eq!(inspect(host, &own, "{{.State.Pid}}"), before),
        }
        wait_for_service(manager, "rr", "2/2");
        wait_for_connectivity(nodes, "net", &["rr"]);
        wait_for_same_view(nodes, "net");
    }
}

#[lab::test(full)]
fn a_stand_in_ends_when_it_finds_a_docker_manager() {
    let (lab, [docker, worker]) = hosts([Docker, Pontoon]);
    swarm_init(&docker);
    // Without gossip, the worker cannot tell its manager's engine.
    docker.ok(
        "nft 'add table ip wall; add chain ip wall in { type filter hook input priority 0; }; \
               add rule ip wall in th dport 7946 drop'",
    );
    swarm_join(&worker, &docker);
    // The calls take a few seconds, in which the stand-in gets its orders.
    docker.ok("timeout 60 tcpdump -n -c 4 -Q in -i eth0 tcp dst port 7946");
    worker.kill_daemon().unwrap();
    docker.ok("nft delete table ip wall");
    wait_until(TIMEOUT, "the stand-in gives up", || {
        std::fs::read_to_string(worker.log())
            .unwrap()
            .contains("a manager runs Docker")
    });
    worker.start_daemon().unwrap();
    lab.assert_clean();
}

#[lab::test(full)]
fn lost_node_disappears_from_dns_and_peers() {
    let (lab, nodes) = swarm([Pontoon, Docker, Pontoon]);
    let [h1, h2, h3] = &nodes;
    h1.ok("docker network create -d overlay --attachable net");
    create_dnsrr_service(h1);
    for host in &nodes {
        run(host, &format!("c-{}", host.name), "--network net");
    }
    wait_for_service(h1, "rr", "3/3");
    wait_for_connectivity(&nodes, "net", &["rr"]);
    h3.power_off().unwrap();
    wait_for_connectivity(&nodes[..2], "net", &["rr"]);
    for host in [h1, h2] {
        let own = format!("c-{}", host.name);
        wait_until(
            TIMEOUT,
            "the name of the lost node's container is gone",
            || resolve(host, &own, "c-h3").is_empty(),
        );
    }
    wait_for_same_view(&nodes[..2], "net");
    eventually_eq(TIMEOUT, "Down".to_owned(), || {
        h1.ok("docker node ls -f name=h3 --format '{{.Status}}'")
    });
    h1.ok("docker node rm h3");
    lab.without(h3).assert_clean();
}

#[lab::test(full)]
fn network_partition_heals() {
    let (mut lab, nodes) = swarm([Docker, Pontoon, Pontoon, Docker]);
    let [h1, h2, ..] = &nodes;
    h1.ok("docker network create -d overlay --attachable net");
    for host in &nodes {
        run(host, &format!("c-{}", host.name), "--network net");
        run(host, &format!("goes-{}", host.name), "--network net");
    }
    wait_for_connectivity(&nodes, "net", &[]);
    lab.network().partition(&["h3", "h4"]).unwrap();
    // Containers start and stop on both sides of the partition.
    for host in &nodes {
        host.ok(&format!("docker rm -f goes-{}", host.name));
    }
    run(h2, "new", "--network net");
    for (host, lost) in [(h1, "c-h3"), (h2, "c-h4")] {
        let own = format!("c-{}", host.name);
        wait_until(TIMEOUT, "names of the other side are gone", || {
            resolve(host, &own, lost).is_empty()
        });
    }
    lab.network().heal().unwrap();
    wait_for_connectivity(&nodes, "net", &[]);
    wait_for_same_view(&nodes, "net");
    lab.assert_clean();
}

#[lab::test(full)]
fn docker_node_follows_a_pontoon_node_to_its_new_address() {
    let (lab, [h1, h2, h3]) = hosts([Pontoon, Pontoon, Docker]);
    swarm_init(&h1);
    swarm_join_by_route(&h2, &h1);
    swarm_join(&h3, &h1);
    h1.ok("docker network create -d overlay --attachable net");
    run(&h2, "moves", "--network net");
    run(&h3, "client", "--network net");
    let there = address(&h2, "moves", "net");
    wait_until(TIMEOUT, "the containers reach each other", || {
        can_ping(&h3, "client", &there)
    });
    change_address(&h2, 77);
    let took = wait_until(TIMEOUT, "they reach each other again", || {
        can_ping(&h3, "client", &there)
    });
    println!("reached after {took:?}");
    lab.assert_clean();
}
