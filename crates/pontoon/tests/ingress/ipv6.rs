//! The routing mesh by IPv6.

use std::time::Instant;

use crate::common::background::Background;
use crate::common::http_service::{Answers, send_datagram, send_requests, set_of};
use crate::common::swarm::{CREATE_SERVICE, replicas};
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, binary, eventually_eq, skip_on_docker, start_daemon,
    swarm_init, swarm_join, wait_until,
};
use crate::published_ports::start_udp_service;
use lab::Host;

/// [`CLIENT_ADDRESS_SERVER`] that listens for IPv4 and IPv6.
fn dual_stack_server() -> String {
    crate::common::http_service::CLIENT_ADDRESS_SERVER.replace("0.0.0.0:80", "[::]:80")
}

/// Sends 20 requests. Client addresses are without brackets and without the prefix of mapped IPv4 addresses.
fn request(host: &Host, at: &str) -> Answers {
    let bare = |text: String| text.replace(['[', ']'], "").replace("::ffff:", "");
    let answers = send_requests(host, "", at, 8080, 20);
    Answers {
        clients: answers.clients.into_iter().map(bare).collect(),
        ..answers
    }
}

/// Checks that a connection is refused, and not only unanswered.
fn assert_refused(host: &Host, at: &str) {
    let start = Instant::now();
    assert_ne!(
        host.sh(&format!("busybox nc -w 5 {at} 8080 </dev/null"))
            .status,
        0
    );
    assert!(start.elapsed().as_secs() < 4, "no answer from {at}");
}

/// Answers each datagram with the sender's address and the datagram's length.
const UDP_SERVER: &str = "perl -MSocket=:all -e 'socket(S,PF_INET6,SOCK_DGRAM,17); bind(S,pack_sockaddr_in6(53,IN6ADDR_ANY)); \
    while($from=recv(S,$_,9999,0)) { ($port,$ip)=unpack_sockaddr_in6($from); send(S,inet_ntop(AF_INET6,$ip).\" \".length,0,$from) }'";

/// UDP servers see the client's address, too, also for datagrams in fragments.
fn assert_udp_works(nodes: &[Host], client: &Host, at: impl Fn(usize) -> String) {
    let servers = start_udp_service(nodes, UDP_SERVER);
    for i in 1..=nodes.len() {
        wait_until(10, "the node's published port reaches both tasks", || {
            (0..12).all(|_| !send_datagram(client, &at(i), 1).is_empty())
        });
        for bytes in [1, 1400, 1480, 4000] {
            let answer = format!("{} {bytes}", at(3));
            // Routers do not fragment IPv6 packets: the first long datagrams are lost until the client knows the path's MTU.
            wait_until(10, "the client knows the path's MTU", || {
                // Only the path to the other node's task leads through a tunnel.
                (0..20).all(|_| send_datagram(client, &at(i), bytes) == answer)
            });
            for _ in 0..6 {
                assert_eq!(
                    send_datagram(client, &at(i), bytes),
                    answer,
                    "through {}",
                    at(i)
                );
            }
        }
    }
    drop(servers);
    nodes[0].ok("docker service rm echo");
}

#[lab::test(full)]
fn published_port_answers_by_ipv6_and_the_task_sees_the_client() {
    if skip_on_docker("Docker's routing mesh has no IPv6") {
        return;
    }
    let lab = TestLab::new(&[3]);
    let [h1, h2, client] = lab.hosts();
    let at = |number: usize| format!("fd99::{number}");
    add_ipv6_addresses(&[&h1, &h2, &client]);
    swarm_init(&h1);
    swarm_join(&h2, &h1);
    let nodes = [h1.clone(), h2.clone()];
    let serve = |replicas_wanted: &str| {
        let server = dual_stack_server();
        h1.ok(&format!(
            "{CREATE_SERVICE} --name web -p 8080:80 --replicas {replicas_wanted} {server}"
        ));
        let all = format!("{replicas_wanted}/{replicas_wanted}");
        eventually_eq(30, all, || replicas(&h1, "web"));
    };
    serve("1");
    for (options, v4) in [
        ("--subnet 10.12.0.0/16 --subnet fd12::/64 both", true),
        ("--ipv4=false --subnet fd13::/64 six", false),
    ] {
        h1.ok("docker service rm web");
        wait_until(20, "the network is removed", || {
            let networks = h1.ok("docker network ls -q -f driver=overlay");
            h1.sh(&format!("echo y | docker network rm {networks}"))
                .status
                == 0
        });
        h1.ok(&format!(
            "docker network create -d overlay --ingress --ipv6 {options}"
        ));
        serve("2");
        for (i, node) in (1..).zip(&nodes) {
            let own = at(i);
            wait_until(20, "the node's published port reaches both tasks", || {
                request(&client, &own).servers.len() == 2
            });
            let answers = request(&client, &own);
            assert_eq!((answers.failed, answers.servers.len()), (0, 2), "{own}");
            assert_eq!(answers.clients, set_of(at(3)), "through {own}");
            let answers = request(node, &own);
            assert_eq!((answers.failed, answers.clients), (0, set_of(&own)));
            let four = node.addr.to_string();
            match v4 {
                true => {
                    let answers = request(&client, &four);
                    assert_eq!((answers.failed, answers.clients), (0, set_of(client.addr)));
                }
                false => assert_refused(&client, &four),
            }
            // For connections from the loopback address the task sees the node's address on the ingress network. With
            // bridge-nf-call-ip6tables the kernel would drop answers to ::1.
            node.sh("echo 0 > /proc/sys/net/bridge/bridge-nf-call-ip6tables");
            let answers = request(node, "::1");
            assert_eq!((answers.failed, answers.servers.len()), (0, 2), "{own}");
            assert!(answers.clients.iter().all(|c| c.starts_with("fd1")));
        }
        assert_udp_works(&nodes, &client, at);
        // The port answers while the daemon is down, and after its restart.
        h2.kill_daemon().unwrap();
        assert_eq!(request(&client, &at(2)).failed, 0);
        start_daemon(&h2, &[]);
        assert_eq!(request(&client, &at(2)).failed, 0);
    }
    h1.ok("docker service rm web");
    for i in [1, 2] {
        wait_until(10, "the port is closed", || {
            request(&client, &at(i)).failed == 20
        });
        assert_refused(&client, &at(i));
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn ipv6_clients_are_relayed_on_the_default_ingress_network() {
    if skip_on_docker("Docker's routing mesh has no IPv6") {
        return;
    }
    let lab = TestLab::new(&[3]);
    let [h1, h2, client] = lab.hosts();
    add_ipv6_addresses(&[&h1, &h2, &client]);
    swarm_init(&h1);
    swarm_join(&h2, &h1);
    let ask = |port: u16| {
        client
            .sh(&format!("sleep 1 | busybox nc -w 2 fd99::2 {port}"))
            .stdout
    };
    let is_served = || eventually_eq(60, 0, || request(&client, "fd99::2").failed);
    let switch = |state: &str| {
        h1.ok(&format!(
            "{} swarm ipv6-clients {state}",
            binary().display()
        ))
    };

    let other = Background::start_for(
        300,
        &h2,
        "python3 -c 'from socket import *; s = create_server((\"\", 8081), family=AF_INET6, reuse_port=True)\nwhile True: s.accept()[0].send(b\"other\")'",
    );
    wait_until(30, "the other program answers", || {
        ask(8081).contains("other")
    });
    h1.ok(&format!("{CREATE_SERVICE} --name header -p 8081:80 --label pontoon.publish.8081.proxy=v1 busybox nc -ll -p 80 -e head -n1"));
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web -p 8080:80 {}",
        dual_stack_server()
    ));
    is_served();
    let seen = request(&client, "fd99::2").clients;
    assert!(
        seen.iter().all(|address| address.starts_with("240.6.")),
        "{seen:?}"
    );
    eventually_eq(30, seen, || request(&client, "fd99::1").clients);

    // One of the nodes sends these full segments through a tunnel.
    for node in ["fd99::1", "fd99::2"] {
        client.ok(&format!(
            "curl -m 20 -H 'X: {}' http://[{node}]:8080",
            "x".repeat(3000)
        ));
    }

    // Another program keeps its port for as long as it wants.
    eventually_eq(30, "1/1".to_owned(), || replicas(&h1, "header"));
    assert_eq!(ask(8081).trim(), "other");
    assert_eq!(h2.ok("ss -6Hltn 'sport = :8081' | wc -l"), "1");
    drop(other);
    wait_until(30, "the header names the client", || {
        ask(8081).starts_with("PROXY TCP6 fd99::3 fd99::2 ")
    });

    let allow = |from: &str| {
        h1.ok(&format!(
            "docker service update -d --no-resolve-image --label-add pontoon.allow.from={from} web"
        ))
    };
    allow("10.0.0.0/8,172.16.0.0/12");
    wait_until(30, "private subnets do not admit the client", || {
        client.sh("curl -m 2 http://[fd99::2]:8080").status == 28
    });
    allow("outside");
    is_served();

    h1.ok("docker swarm update --task-history-limit 4");
    assert_eq!(switch(""), "on");
    assert_eq!(switch("off"), "off");
    eventually_eq(30, 20, || request(&client, "fd99::2").failed);
    assert_refused(&client, "fd99::2");
    switch("on");
    is_served();
    h1.ok("docker service rm web");
    eventually_eq(30, String::new(), || h2.ok("ss -Hltn 'sport = :8080'"));
    lab.assert_clean();
}
