//! A service's published port answers on every node, and tasks see the client's address.

use std::time::Duration;

use crate::common::background::Background;
use crate::common::container::{pid, run};
use crate::common::http_service::{
    CLIENT_ADDRESS_SERVER, HEALTH_CHECK, send_datagram, send_requests, set_of,
};
use crate::common::swarm::{CREATE_SERVICE, task_on, wait_for_replicas};
use crate::common::{Shell as _, TestLab, skip_on_docker, start_daemon, wait_until};
use lab::Host;

/// Three hosts with the service `web`, published as port 8080. Waits until every node's port reaches all of its tasks.
pub fn lab_with_service(tasks: usize) -> TestLab {
    let lab = TestLab::swarm(&[2, 1]);
    let hosts = lab.all_hosts();
    hosts[0].ok(&format!(
        "{CREATE_SERVICE} {HEALTH_CHECK} --name web -p 8080:80 --replicas {tasks} {CLIENT_ADDRESS_SERVER}"
    ));
    wait_for_replicas(20, &hosts[0], "web", &format!("{tasks}/{tasks}"));
    for host in &hosts {
        wait_until(10, "the node's published port reaches all tasks", || {
            send_requests(host, "", &host.addr.to_string(), 8080, 10 * tasks)
                .servers
                .len()
                == tasks
        });
    }
    lab
}

/// Creates the service `echo` with a task on each node, published as UDP port 5353, and runs `server` in each task's network
/// namespace.
pub fn start_udp_service(nodes: &[Host], server: &str) -> Vec<Background> {
    nodes[0].ok(&format!(
        "{CREATE_SERVICE} --name echo -p published=5353,target=53,protocol=udp --mode global busybox sleep 3600"
    ));
    let all = format!("{0}/{0}", nodes.len());
    wait_for_replicas(20, &nodes[0], "echo", &all);
    let start = |node: &Host| {
        let pid = pid(node, &task_on(node, "echo"));
        let server = Background::start(node, &format!("nsenter -t {pid} -n {server}"));
        wait_until(10, "the UDP server listens", || {
            let bound = format!("nsenter -t {pid} -n grep -q :0035 /proc/net/udp /proc/net/udp6");
            node.sh(&bound).status == 0
        });
        server
    };
    nodes.iter().map(start).collect()
}

#[lab::test(quick)]
fn published_port_answers_on_every_node_and_the_task_sees_the_client() {
    if skip_on_docker("Docker's routing mesh needs IPVS and hides the client's address") {
        return;
    }
    let lab = lab_with_service(2);
    let (hosts, outside) = (lab.all_hosts(), lab.outside());
    for (i, host) in hosts.iter().enumerate() {
        let own = host.addr.to_string();
        let through =
            |from: &Host, prefix: &str, at: &str| send_requests(from, prefix, at, 8080, 24);
        let answers = through(&outside, "", &own);
        assert_eq!((answers.failed, answers.servers.len()), (0, 2), "{own}");
        assert_eq!(answers.clients, set_of(outside.addr), "through {own}");
        // Clients on the node itself and on another one.
        let answers = through(host, "", &own);
        assert_eq!((answers.failed, answers.clients), (0, set_of(&own)));
        let other = &hosts[(i + 1) % hosts.len()];
        let answers = through(other, "", &own);
        assert_eq!((answers.failed, answers.clients), (0, set_of(other.addr)));
        // For clients on the loopback address and in containers, the task sees the node's address on the ingress network.
        let answers = through(host, "", "127.0.0.1");
        assert_eq!((answers.failed, answers.servers.len()), (0, 2), "{own}");
        assert!(answers.clients.iter().all(|c| c.starts_with("10.0.0.")));
        run(host, "c1", "");
        let answers = through(host, "docker exec c1", &own);
        assert_eq!((answers.failed, answers.servers.len()), (0, 2), "{own}");
        assert!(answers.clients.iter().all(|c| c.starts_with("10.0.0.")));
    }
    // The port is closed and free again when the service is removed.
    hosts[0].ok("docker service rm web");
    for host in &hosts {
        wait_until(10, "the port is closed", || {
            send_requests(host, "", &host.addr.to_string(), 8080, 1).failed == 1
        });
        wait_until(10, "the port is free again", || {
            let mut listener = Background::start(host, "busybox nc -l -p 8080");
            std::thread::sleep(Duration::from_millis(200));
            listener.status().is_none()
        });
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn published_port_answers_while_the_daemon_is_down() {
    if skip_on_docker("Docker's routing mesh needs IPVS and hides the client's address") {
        return;
    }
    let lab = lab_with_service(2);
    let (hosts, outside) = (lab.all_hosts(), lab.outside());
    hosts[2].kill_daemon().unwrap();
    let own = hosts[2].addr.to_string();
    let answers = send_requests(&outside, "", &own, 8080, 20);
    assert_eq!((answers.failed, answers.servers.len()), (0, 2));
    assert_eq!(answers.clients, set_of(outside.addr));
    start_daemon(&hosts[2], &[]);
    let answers = send_requests(&outside, "", &own, 8080, 20);
    assert_eq!((answers.failed, answers.servers.len()), (0, 2));
    lab.assert_clean();
}

#[lab::test(full)]
fn publish_labels_set_bind_address_and_source_address() {
    if skip_on_docker("Docker's routing mesh needs IPVS and hides the client's address") {
        return;
    }
    let lab = TestLab::swarm(&[2, 1]);
    let (hosts, outside) = (lab.all_hosts(), lab.outside());
    let taken = Background::start(&hosts[1], "busybox nc -ll -p 8082 -e echo mine");
    let create = |label: &str| {
        hosts[0].sh(&format!(
            "{CREATE_SERVICE} --name web -p 8080:80 -p 8081:80 -p 8082:80 -p 7008-7010:78-80 \
             --label pontoon.publish.8080.source=nat --label {label} {CLIENT_ADDRESS_SERVER}"
        ))
    };
    let refused = create("pontoon.publish.8081.bind=eth0").stderr;
    let reason =
        "invalid label pontoon.publish.8081.bind=eth0: want an IPv4 address or subnet of the nodes";
    assert!(refused.contains(reason), "{refused}");
    assert_eq!(create("pontoon.publish.8081.bind=198.18.1.0/24").status, 0);
    wait_for_replicas(20, &hosts[0], "web", "1/1");
    for host in &hosts {
        let own = host.addr.to_string();
        let through = |port| send_requests(&outside, "", &own, port, 3);
        wait_until(10, "the node's published port reaches the task", || {
            through(8080).failed == 0
        });
        let seen = through(8080).clients;
        assert!(seen.iter().all(|c| c.starts_with("10.0.0.")), "{seen:?}");
        // Port 7010 is in a published range, and on port 8082 a process of a host listens: the routing mesh takes precedence, as in Docker.
        for port in [7010, 8082] {
            assert_eq!(through(port).clients, set_of(outside.addr), "{own}:{port}");
        }
        let bound = through(8081);
        match own.starts_with("198.18.1.") {
            true => assert_eq!(bound.clients, set_of(outside.addr)),
            false => assert_eq!(bound.failed, 3),
        }
        assert_eq!(send_requests(host, "", "127.0.0.1", 8081, 1).failed, 1);
        // A container cannot publish a port of the routing mesh.
        let refused = host.sh("docker run -d -p 8080:80 busybox sleep 60").stderr;
        assert!(refused.contains("address already in use"), "{refused}");
    }
    drop(taken);
    // A port bound to 127.0.0.1 is not reached by a neighbour that routes this address to the node.
    let (own, neighbour) = (&hosts[0], &hosts[1]);
    own.ok("docker service update -q --label-add pontoon.publish.8081.bind=127.0.0.1 web");
    wait_until(20, "the port answers on the loopback address", || {
        send_requests(own, "", "127.0.0.1", 8081, 1).failed == 0
    });
    // The neighbour's own daemon would drop the answer.
    neighbour.kill_daemon().unwrap();
    neighbour.ok(&format!(
        "nft delete table ip pontoon && ip addr flush dev lo && ip route add 127.0.0.1 via {} && echo 1 > /proc/sys/net/ipv4/conf/eth0/route_localnet",
        own.addr
    ));
    assert_eq!(send_requests(neighbour, "", "127.0.0.1", 8081, 2).failed, 2);
    lab.without(neighbour).assert_clean();
}

/// Answers each datagram with the sender's address and the datagram's length.
const UDP_SERVER: &str = "perl -MSocket -e 'socket(S,PF_INET,SOCK_DGRAM,17); bind(S,sockaddr_in(53,INADDR_ANY)); \
    while($from=recv(S,$_,9999,0)) { ($port,$ip)=sockaddr_in($from); send(S,inet_ntoa($ip).\" \".length,0,$from) }'";

#[lab::test(full)]
fn udp_datagrams_are_answered_and_follow_the_tasks() {
    if skip_on_docker("Docker's routing mesh needs IPVS and hides the client's address") {
        return;
    }
    let lab = TestLab::swarm(&[2, 1]);
    let (hosts, outside) = (lab.all_hosts(), lab.outside());
    let manager = &hosts[0];
    let mut servers = start_udp_service(&hosts, UDP_SERVER);
    for host in &hosts {
        let own = host.addr.to_string();
        wait_until(10, "the node's UDP port reaches all tasks", || {
            (0..12).all(|_| !send_datagram(&outside, &own, 1).is_empty())
        });
        // Datagrams of one packet, and in fragments.
        for bytes in [1, 1400, 1480, 4000] {
            for _ in 0..6 {
                let answer = format!("{} {bytes}", outside.addr);
                assert_eq!(
                    send_datagram(&outside, &own, bytes),
                    answer,
                    "through {own}"
                );
            }
        }
        assert!(send_datagram(host, "127.0.0.1", 1).starts_with("10.0.0."));
    }
    // A client that keeps using one port is answered by another task when its task is gone.
    let line = format!(
        "bash -c 'exec 3<>/dev/udp/{}/5353; while sleep 0.1; do echo -n q >&3; \
         timeout 1 dd bs=9999 count=1 <&3 2>/dev/null && echo; done'",
        hosts[2].addr
    );
    let asking: Vec<Background> = (0..6).map(|_| Background::start(&outside, &line)).collect();
    for drained in [0, 1] {
        let name = ["h1", "h2"][drained];
        manager.ok(&format!("docker node update --availability drain {name}"));
        drop(servers.remove(0));
        wait_until(20, "the drained node has no task", || {
            hosts[drained].ok("docker ps -q").is_empty()
        });
        for asking in &asking {
            let before = asking.output().lines().count();
            wait_until(10, "more datagrams are answered", || {
                asking.output().lines().count() > before + 5
            });
        }
    }
    drop((asking, servers));
    lab.assert_clean();
}

#[lab::test(full)]
fn node_publishes_more_ports_than_its_file_limit() {
    if skip_on_docker("Docker's routing mesh needs IPVS and hides the client's address") {
        return;
    }
    // Daemons inherit this process's soft limit for open files.
    let limit = ["--nofile=200:", &format!("--pid={}", std::process::id())].map(str::to_owned);
    let limited = std::process::Command::new("prlimit").args(limit).status();
    assert!(limited.unwrap().success());
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    h1.ok(&format!(
        "{CREATE_SERVICE} {HEALTH_CHECK} --name web -p 8080:80 $(seq 7000 2 7600 | sed 's/.*/-p &:80/') {CLIENT_ADDRESS_SERVER}"
    ));
    wait_for_replicas(20, &h1, "web", "1/1");
    let own = h1.addr.to_string();
    wait_until(20, "the published port answers", || {
        send_requests(&h1, "", &own, 8080, 1).failed == 0
    });
    let pid = h1.daemon_pid().unwrap();
    let sockets = format!("ls -l /proc/{pid}/fd | grep -c socket:");
    let open = h1.ok(&sockets).parse::<u32>().unwrap();
    assert!(open > 300, "{open}");
    // Containers get the limit that the daemon was started with.
    // That of the first process: `runc exec` before 1.1.13 sometimes raises its own (opencontainers/runc#4195).
    let limits = "/proc/$(docker inspect -f '{{.State.Pid}}' $(docker ps -q))/limits";
    let limit = h1.ok(&format!("awk '/open files/ {{ print $4 }}' {limits}"));
    assert_eq!(limit, "200");
    lab.assert_clean();
}
