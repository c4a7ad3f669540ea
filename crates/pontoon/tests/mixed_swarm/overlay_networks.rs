//! Overlay networks that span Pontoon and Docker nodes.
//!
//! This kernel has no IPVS, which Docker's load balancer needs: on a Docker node a service's virtual IP leads nowhere. So tests of
//! services use their tasks' addresses: `tasks.<service>`, and endpoint mode dnsrr.

use crate::common::container::{
    address, address_v6, can_ping, can_ping_v6, resolve, resolve_v6, run,
};
use crate::common::mixed_swarm::Engine::{Docker, Pontoon};
use crate::common::mixed_swarm::{
    Engine, TIMEOUT, create_dnsrr_service, create_service, hosts, members, running_tasks, swarm,
    wait_for_connectivity, wait_for_same_view, wait_for_service,
};
use crate::common::swarm::remove_ingress_network;
use crate::common::{Differences, Shell as _, eventually_eq, swarm_join, wait_until};
use lab::Host;

const MODES: &str =
    "docker node ls --format '{{.Hostname}} {{.Status}} {{.Availability}} {{.ManagerStatus}}'";

#[lab::test(full)]
fn docker_worker_shares_overlay_networks_with_a_pontoon_manager() {
    assert_overlay_is_shared([Pontoon, Docker]);
}

#[lab::test(full)]
fn pontoon_worker_shares_overlay_networks_with_a_docker_manager() {
    assert_overlay_is_shared([Docker, Pontoon]);
}

#[lab::test(full)]
fn docker_worker_may_send_from_another_address_than_it_advertises() {
    let (lab, nodes) = swarm([Pontoon, Docker]);
    let [ours, dockers] = &nodes;
    ours.ok("docker network create -d overlay --attachable app");
    let [a, b, c, _] = dockers.addr.octets();
    let second = format!("{a}.{b}.{c}.200");
    dockers.ok(&format!(
        "ip addr add {second}/24 dev eth0 && iptables -t nat -I POSTROUTING -p udp --dport 4789 -j SNAT --to {second}"
    ));
    run(ours, "c1", "--network app");
    run(dockers, "c2", "--network app");
    wait_until(TIMEOUT, "c2 reaches c1", || can_ping(dockers, "c2", "c1"));
    assert_ne!(
        dockers.ok(&format!("conntrack -L --reply-dst {second}")),
        ""
    );
    lab.assert_clean();
}

/// The Docker node uses IPv4, and our additional fields for IPv6 do not disturb it.
#[lab::test(full)]
fn pontoon_nodes_use_ipv6_beside_a_docker_worker() {
    let (lab, nodes) = swarm([Pontoon, Docker, Pontoon]);
    nodes[0].ok(
        "docker network create -d overlay --attachable --ipv6 --subnet 10.66.0.0/24 --subnet fd66::/64 six",
    );
    let options = "--network six --mode global --endpoint-mode dnsrr";
    create_service(&nodes[0], "rr", options, "sleep 1d");
    create_service(&nodes[0], "vip", "--network six --mode global", "sleep 1d");
    for (i, node) in nodes.iter().enumerate() {
        run(node, &format!("c{i}"), "--network six");
    }
    wait_for_service(&nodes[0], "rr", "3/3");
    wait_for_service(&nodes[0], "vip", "3/3");
    wait_for_connectivity(&nodes, "six", &["rr", "vip"]);
    wait_for_same_view(&nodes, "six");
    for (from, to) in [(0, 2), (2, 0)] {
        let (name, own) = (format!("c{to}"), format!("c{from}"));
        let there = address_v6(&nodes[to], &name, "six");
        assert!(
            can_ping_v6(&nodes[from], &own, &there, 56),
            "{own} to {there}"
        );
        assert!(
            can_ping_v6(&nodes[from], &own, &name, 56),
            "{own} to {name}"
        );
        assert_eq!(resolve_v6(&nodes[from], &own, "tasks.rr").len(), 2);
        assert_eq!(resolve_v6(&nodes[from], &own, "vip").len(), 1);
    }
    lab.assert_clean();
}

/// Tasks on networks that Docker's engine does not support run on Pontoon nodes only.
#[lab::test(full)]
fn networks_unsupported_by_docker_avoid_a_docker_worker() {
    let (lab, nodes) = swarm([Pontoon, Docker, Pontoon]);
    let [manager, dockers, ours] = &nodes;
    let create = "docker network create -d overlay --attachable";
    manager.ok(&format!("{create} net && {create} --ipv6 --ipv4=false six"));
    manager.ok(&format!(
        "{create} --ipv6 --subnet 10.66.0.0/24 --subnet 10.67.0.0/24 many"
    ));
    create_service(manager, "usual", "--network net --mode global", "sleep 1d");
    create_service(manager, "four", "--network six --replicas 4", "sleep 1d");
    create_service(manager, "all", "--network many --mode global", "sleep 1d");
    wait_for_service(manager, "usual", "3/3");
    wait_for_service(manager, "four", "4/4");
    wait_for_service(manager, "all", "2/3");
    assert_eq!(
        running_tasks(manager, "four"),
        ["h1 Running", "h1 Running", "h3 Running", "h3 Running"]
    );
    let waits = manager.ok("docker service ps --no-trunc --format '{{.Node}}{{.Error}}' all");
    let why = "network that Docker's engine cannot make on 1 node";
    assert!(waits.contains(why), "{waits}");
    // A container on the Docker node cannot use these networks either.
    for network in ["six", "many"] {
        let refused = dockers.sh(&format!("docker run --rm --network {network} busybox true"));
        let why = format!("network {network} is of a kind that Docker's engine cannot make");
        assert!(refused.stderr.contains(&why), "{}", refused.stderr);
    }
    run(manager, "c1", "--network six");
    run(ours, "c3", "--network six");
    for (from, own, name) in [(manager, "c1", "c3"), (ours, "c3", "c1")] {
        wait_until(
            TIMEOUT,
            "the Pontoon nodes' containers reach each other",
            || can_ping_v6(from, own, name, 56),
        );
        eventually_eq(TIMEOUT, 4, || resolve_v6(from, own, "tasks.four").len());
    }
    wait_for_connectivity(&nodes, "net", &["usual"]);
    wait_for_same_view(&nodes, "net");
    // An ingress network without IPv4 is on Pontoon nodes only, too.
    remove_ingress_network(TIMEOUT, manager, "ingress");
    manager.ok("docker network create -d overlay --ingress --ipv6 --ipv4=false mesh");
    create_service(manager, "web", "-p 8080:80 --replicas 4", "sleep 1d");
    wait_for_service(manager, "web", "4/4");
    assert!(
        running_tasks(manager, "web")
            .iter()
            .all(|task| !task.contains("h2"))
    );
    let containers = dockers.ok("docker network ls --format '{{.Name}}'");
    assert!(!containers.contains("mesh"), "{containers}");
    create_service(manager, "last", "--network net --mode global", "sleep 1d");
    wait_for_service(manager, "last", "3/3");
    wait_for_connectivity(&nodes, "net", &["usual", "last"]);
    lab.assert_clean();
}

/// Containers and services on an overlay network, before and after the worker has left and joined again.
fn assert_overlay_is_shared(engines: [Engine; 2]) {
    let (lab, nodes) = swarm(engines);
    let [manager, worker] = &nodes;
    eventually_eq(
        TIMEOUT,
        "h1 Ready Active Leader\nh2 Ready Active".to_owned(),
        || {
            manager
                .ok(&format!("{MODES} | sort"))
                .trim_end()
                .lines()
                .map(str::trim_end)
                .collect::<Vec<_>>()
                .join("\n")
        },
    );
    let node = manager.json("docker node inspect -f '{{json .}}' h2");
    let mut rows = Differences::default();
    for (field, expected) in [
        ("/Spec/Role", "worker"),
        ("/Description/Platform/OS", "linux"),
        ("/Description/Platform/Architecture", "x86_64"),
        (
            "/Description/Engine/EngineVersion",
            &worker.ok("docker version -f '{{.Server.Version}}' | tr - ."),
        ),
        ("/Status/Addr", &worker.addr.to_string()),
    ] {
        rows.compare(
            field,
            expected,
            node.pointer(field)
                .and_then(|v| v.as_str())
                .unwrap_or_default(),
        );
    }
    rows.assert_none();
    assert!(
        node["Description"]["Resources"]["MemoryBytes"]
            .as_u64()
            .unwrap()
            > 1 << 20
    );
    let plugins = node["Description"]["Engine"]["Plugins"].as_array().unwrap();
    let overlay =
        |plugin: &&serde_json::Value| plugin["Type"] == "Network" && plugin["Name"] == "overlay";
    assert!(plugins.iter().any(|plugin| overlay(&plugin)), "{plugins:?}");

    manager.ok("docker network create -d overlay --attachable net");
    create_service(manager, "vip", "--network net --replicas 4", "sleep 1d");
    create_dnsrr_service(manager);
    run(manager, "c1", "--network net");
    run(worker, "c2", "--network net");
    wait_for_service(manager, "vip", "4/4");
    wait_for_service(manager, "rr", "2/2");
    assert_eq!(running_tasks(manager, "rr"), ["h1 Running", "h2 Running"]);
    assert_eq!(
        running_tasks(manager, "vip"),
        ["h1 Running", "h1 Running", "h2 Running", "h2 Running"]
    );
    assert_eq!(members(&nodes, "net").len(), 8);
    wait_for_connectivity(&nodes, "net", &["vip", "rr"]);
    wait_for_same_view(&nodes, "net");
    // Both nodes resolve `rr` to the addresses of its tasks.
    for (host, container) in [(manager, "c1"), (worker, "c2")] {
        let rr = resolve(host, container, "rr");
        assert_eq!(rr, resolve(host, container, "tasks.rr"), "{}", host.name);
    }
    let full = "docker exec c1 ping -c1 -W1 -s 1400 c2";
    manager.ok(full);

    // When the worker leaves, nothing of the swarm stays on it, and none of its containers stay known on the network.
    worker.ok("docker rm -f c2");
    worker.ok("docker swarm leave");
    assert_eq!(
        worker.ok("docker info -f '{{.Swarm.LocalNodeState}}'"),
        "inactive"
    );
    eventually_eq(TIMEOUT, String::new(), || worker.ok("docker ps -q"));
    assert_eq!(worker.ok("docker network ls -q -f driver=overlay"), "");
    manager.ok("docker node rm --force h2");
    wait_for_service(manager, "vip", "4/4");
    assert_eq!(running_tasks(manager, "vip"), ["h1 Running"; 4]);
    wait_for_connectivity(&nodes[..1], "net", &["vip", "rr"]);
    wait_for_same_view(&nodes[..1], "net");
    swarm_join(worker, manager);
    wait_for_service(manager, "rr", "2/2");
    wait_for_connectivity(&nodes, "net", &["vip", "rr"]);
    lab.assert_clean();
}

#[lab::test(full)]
fn address_that_moves_between_engines_is_reached_at_its_new_host() {
    let (lab, nodes) = swarm([Pontoon, Docker]);
    let [h1, h2] = &nodes;
    h1.ok("docker network create -d overlay --attachable --subnet 10.99.8.0/24 net");
    run(h1, "on1", "--network net");
    run(h2, "on2", "--network net");
    wait_for_connectivity(&nodes, "net", &[]);
    for (from, to, watcher) in [(h1, h2, "on1"), (h2, h1, "on2"), (h1, h2, "on1")] {
        let moved = format!("--network net --ip 10.99.8.77 --hostname at-{}", from.name);
        run(from, "moved", &moved);
        wait_for_connectivity(&nodes, "net", &[]);
        from.ok("docker rm -f moved");
        let moved = format!("--network net --ip 10.99.8.77 --hostname at-{}", to.name);
        run(to, "moved", &moved);
        assert_eq!(address(to, "moved", "net"), "10.99.8.77");
        wait_until(TIMEOUT, "the new host answers", || {
            can_ping(from, watcher, "10.99.8.77")
        });
        wait_for_connectivity(&nodes, "net", &[]);
        to.ok("docker rm -f moved");
        wait_until(TIMEOUT, "the address does not answer any more", || {
            !can_ping(from, watcher, "10.99.8.77")
        });
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn mtu_subnets_address_pool_and_data_path_are_shared() {
    for engines in [[Pontoon, Docker], [Docker, Pontoon]] {
        let (lab, nodes) = hosts(engines);
        let [manager, worker] = &nodes;
        // A separate address for the tunnels.
        let tunnel = |host: &Host| host.addr.to_string().replace("198.18.1.", "198.18.1.1");
        for host in &nodes {
            host.ok(&format!("ip addr add {}/24 dev eth0", tunnel(host)));
        }
        manager.ok(&format!(
            "docker swarm init --advertise-addr {0} --listen-addr {0}:2377 --data-path-addr {1} --data-path-port 7789 \
             --default-addr-pool 10.77.0.0/16",
            manager.addr,
            tunnel(manager)
        ));
        let token = manager.ok("docker swarm join-token -q worker");
        worker.ok(&format!(
            "docker swarm join --advertise-addr={0} --listen-addr={0}:2377 --data-path-addr={1} --token {token} {2}:2377",
            worker.addr,
            tunnel(worker),
            manager.addr
        ));
        manager.ok(
            "docker network create -d overlay --attachable --opt com.docker.network.driver.mtu=1300 \
             --subnet 10.98.1.0/24 --subnet 10.98.2.0/24 net",
        );
        for (host, name, address) in [
            (manager, "a1", "10.98.1.10"),
            (worker, "b1", "10.98.1.11"),
            (manager, "a2", "10.98.2.10"),
            (worker, "b2", "10.98.2.11"),
        ] {
            run(host, name, &format!("--network net --ip {address}"));
            assert_eq!(
                host.ok(&format!("docker exec {name} cat /sys/class/net/eth0/mtu")),
                "1250"
            );
        }
        for (host, _) in nodes
            .iter()
            .zip(engines)
            .filter(|(_, engine)| *engine == Docker)
        {
            route_between_subnets(host, "net");
        }
        wait_for_connectivity(&nodes, "net", &[]);
        let ports = |host: &Host| host.ok("ss -Hlun | awk '{print $4}' | sed 's/.*://'");
        for host in &nodes {
            assert!(
                ports(host).lines().any(|port| port == "7789"),
                "{}",
                host.name
            );
        }
        for (host, other) in [(manager, worker), (worker, manager)] {
            let rows = format!(
                "for n in {}/exec/netns/*; do nsenter --net=$n bridge fdb show; done | grep -o 'dst [0-9.]*' | sort -u",
                host.dir().display()
            );
            assert_eq!(
                host.ok(&rows),
                format!("dst {}", tunnel(other)),
                "{}",
                host.name
            );
        }
        manager.ok("docker network create -d overlay --attachable pooled");
        run(worker, "pooled", "--network pooled");
        assert!(address(worker, "pooled", "pooled").starts_with("10.77."));
        lab.assert_clean();
    }
}

/// Enables IP forwarding in the network's namespace. New namespaces take this setting from the machine's first one, which a lab
/// does not change, and Docker does not set it.
fn route_between_subnets(host: &Host, network: &str) {
    let id = host.ok(&format!(
        "docker network inspect -f '{{{{.Id}}}}' {network}"
    ));
    let netns = host.dir().join("exec/netns");
    host.ok(&format!(
        "nsenter --net=$(ls -d {}/*-{}) sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'",
        netns.display(),
        &id[..10]
    ));
}
