//! A swarm of three Docker managers, two Pontoon workers and two Docker workers goes through all kinds of failures.

use crate::common::container::{inspect, resolve, run};
use crate::common::mixed_swarm::Engine::{Docker, Pontoon};
use crate::common::mixed_swarm::{
    Engine, TIMEOUT, container_of, create_dnsrr_service, create_service, hosts, swarm_join_as,
    wait_for_connectivity, wait_for_same_view, wait_for_service,
};
use crate::common::swarm::replicas;
use crate::common::{Shell as _, eventually_eq, swarm_init, swarm_join, wait_until};
use lab::Host;

const KINDS: [Engine; 7] = [Docker, Docker, Docker, Pontoon, Pontoon, Docker, Docker];

/// Checks connectivity and names between all containers, and what each node knows of the network.
fn assert_healthy(nodes: &[Host], services: &[&str]) {
    wait_for_connectivity(nodes, "net", services);
    wait_for_same_view(nodes, "net");
}

fn container_name(host: &Host) -> String {
    format!("c-{}", host.name)
}

/// Waits until one side of a partition has declared the other side's nodes dead. That takes long: a node that gets few answers
/// probes more and more slowly (memberlist's awareness: eight seconds for each of six nodes), and without confirmation by others
/// it suspects a node for 24 seconds.
fn wait_until_declared_dead(side: &[Host], other: &[Host]) {
    for (host, lost) in side
        .iter()
        .flat_map(|host| other.iter().map(move |lost| (host, lost)))
    {
        wait_until(3 * TIMEOUT, "names of the other side are gone", || {
            resolve(host, &container_name(host), &container_name(lost)).is_empty()
        });
    }
}

/// After a daemon's restart: Docker's standalone containers have ended with it and are started again, which needs a manager.
/// Pontoon's containers have kept running.
fn restore_container(host: &Host, engine: Engine, pid: &str) {
    match engine {
        Docker => {
            // An attachment that dockerd asks for while it removes the network of its former task
            // fails, and only after half a minute. With the next task, the network stays.
            wait_until(2 * TIMEOUT, "the node runs a task again", || {
                !host.ok("docker ps -q -f name=rr").is_empty()
            });
            let start = format!("docker start {}", container_name(host));
            wait_until(TIMEOUT, "the container starts again", || {
                host.sh(&start).status == 0
            });
        }
        Pontoon => assert_eq!(inspect(host, &container_name(host), "{{.State.Pid}}"), pid),
    }
}

#[lab::test(long, busy)]
fn swarm_of_seven_nodes_survives_partition_crashes_power_loss_and_ca_rotation() {
    let (mut lab, nodes) = hosts(KINDS);
    let [h1, h2, h3, h4, h5, h6, h7] = &nodes;
    swarm_init(h1);
    for manager in [h2, h3] {
        let joined = swarm_join_as("manager", manager, h1);
        assert_eq!(joined.status, 0, "{}", joined.stderr);
    }
    for worker in [h4, h5, h6, h7] {
        swarm_join(worker, h1);
    }
    h1.ok("docker network create -d overlay --attachable net");
    create_dnsrr_service(h1);
    // Tasks first: dockerd gives an attachment 20 seconds, which on a busy machine do not cover
    // setting up the network for a task.
    eventually_eq(4 * TIMEOUT, "7/7".to_owned(), || replicas(h1, "rr"));
    for host in &nodes {
        run(host, &container_name(host), "--network net");
    }
    assert_healthy(&nodes, &["rr"]);
    let managers = "docker info -f '{{range .Swarm.RemoteManagers}}{{.Addr}} {{end}}'";
    for worker in [h4, h5] {
        eventually_eq(TIMEOUT, 3, || {
            worker.ok(managers).split_whitespace().count()
        });
    }

    // A worker of each engine is cut off from the rest. A container starts during the partition.
    lab.network().partition(&["h4", "h6"]).unwrap();
    let here: Vec<Host> = [h1, h2, h3, h5, h7].map(Clone::clone).into();
    let there: Vec<Host> = [h4, h6].map(Clone::clone).into();
    wait_until_declared_dead(&here, &there);
    run(h5, "new", "--network net");
    wait_for_connectivity(&here, "net", &["rr"]);
    wait_until_declared_dead(&there, &here);
    wait_for_connectivity(&there, "net", &["rr"]);
    lab.network().heal().unwrap();
    wait_for_service(h1, "rr", "7/7");
    assert_healthy(&nodes, &["rr"]);

    // Two daemons, one of each engine, are killed at once; then two others are stopped and restarted.
    for (hosts, kill) in [
        ([(h5, Pontoon), (h7, Docker)], true),
        ([(h4, Pontoon), (h6, Docker)], false),
    ] {
        let pids = hosts.map(|(host, _)| inspect(host, &container_name(host), "{{.State.Pid}}"));
        for (host, _) in hosts {
            match kill {
                true => host.kill_daemon().unwrap(),
                false => host.stop_daemon().unwrap(),
            }
        }
        for ((host, engine), pid) in hosts.into_iter().zip(&pids) {
            host.restart_daemon().unwrap();
            restore_container(host, engine, pid);
        }
        wait_for_service(h1, "rr", "7/7");
        assert_healthy(&nodes, &["rr"]);
    }

    // The leader's host loses power.
    let task = container_of(h4, "rr");
    h1.power_off().unwrap();
    for node in ["h4", "h5"] {
        let ready = format!("docker node ls -f name={node} --format '{{{{.Status}}}}'");
        // An election takes up to twenty seconds.
        eventually_eq(2 * TIMEOUT, "Ready".to_owned(), || {
            h2.sh(&ready).stdout.trim().to_owned()
        });
    }
    assert_eq!(container_of(h4, "rr"), task, "the task keeps running");
    create_service(
        h2,
        "late",
        "--constraint node.hostname==h4 --network net --endpoint-mode dnsrr --replicas 2",
        "sleep 1d",
    );
    wait_for_service(h2, "late", "2/2");
    assert_healthy(&nodes[1..], &["rr", "late"]);
    h1.restart_daemon().unwrap();
    restore_container(h1, Docker, "");
    wait_for_service(h2, "rr", "7/7");
    assert_healthy(&nodes, &["rr", "late"]);

    // CA rotation: the Pontoon nodes get new certificates and keep working.
    let root = |host: &Host| {
        std::fs::read(host.dir().join("data/swarm/certificates/swarm-root-ca.crt")).unwrap()
    };
    let old = root(h4);
    h2.ok("timeout 35 docker swarm ca --rotate --quiet");
    for worker in [h4, h5] {
        assert_ne!(root(worker), old);
        assert_eq!(root(worker), root(h2));
        let status = format!(
            "docker node ls -f name={} --format '{{{{.Status}}}} {{{{.TLSStatus}}}}'",
            worker.name
        );
        eventually_eq(TIMEOUT, "Ready Ready".to_owned(), || h2.ok(&status));
    }
    h2.ok("docker service scale -d late=3");
    wait_for_service(h2, "late", "3/3");
    assert_healthy(&nodes, &["rr", "late"]);
    lab.assert_clean();
}
