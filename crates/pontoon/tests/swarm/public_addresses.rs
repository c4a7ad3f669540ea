//! Encryption between nodes with public addresses, which needs no option.

use lab::Host;

use super::encryption_failures::{capture, packets};
use crate::common::background::Background;
use crate::common::container::{can_ping, run};
use crate::common::mixed_swarm::{self, Engine};
use crate::common::swarm::{CREATE_SERVICE, wait_for_replicas};
use crate::common::{Shell as _, TestLab, binary, skip_on_docker, wait_until};

const NO_DEFAULT: &str = "Docker sends in the clear";
const OPT_OUT: &str = "pontoon swarm encryption off";
const CLOSE_TUNNEL: &str = "nft 'add table inet wall; \
    add chain inet wall input { type filter hook input priority 0; }; \
    add rule inet wall input meta l4proto { tcp, udp } th dport 6783 drop'";

/// Gives the host an address from a range for documentation, which all hosts of the lab reach.
fn make_public(host: &Host, all: &[&Host]) -> String {
    let address = format!("203.0.113.{}", host.addr.octets()[3]);
    host.ok(&format!("ip addr add {address}/24 dev eth0"));
    for other in all.iter().filter(|other| other.name != host.name) {
        other.ok(&format!("ip route replace {address} dev eth0"));
    }
    address
}

fn join(node: &Host, address: &str, manager: &Host) -> lab::Output {
    let command = manager.ok("docker swarm join-token worker | grep 'docker swarm join'");
    node.sh(&format!("{command} --advertise-addr {address}"))
}

fn pontoon(host: &Host, arguments: &str) -> lab::Output {
    host.sh(&format!("{} {arguments}", binary().display()))
}

fn capture_clear(host: &Host) -> Background {
    capture(host, "", "-i eth0 'udp port 4789'")
}

/// Runs a task with a published port on every node that can take one.
fn create_web(manager: &Host) {
    manager.ok("docker network create -d overlay --attachable app");
    manager.ok(&format!(
        "{CREATE_SERVICE} --name web --mode global --network app -p 8080:80 busybox httpd -f -h /etc"
    ));
}

fn wait_for_ping(host: &Host, from: &str, to: &str) {
    wait_until(60, &format!("{from} reaches {to}"), || {
        can_ping(host, from, to)
    });
}

#[lab::test(quick)]
fn public_nodes_encrypt_without_an_option_until_the_user_opts_out() {
    if skip_on_docker(NO_DEFAULT) {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = &lab.hosts();
    let [a1, a2] = [h1, h2].map(|host| make_public(host, &[]));
    let clear = capture_clear(h1);
    h1.ok(&format!("docker swarm init --advertise-addr {a1}"));
    create_web(h1);
    wait_for_replicas(60, h1, "web", "1/1");
    assert_eq!(h1.ok("ss -Hlun 'sport = :6783'"), "");

    join(h2, &a2, h1).ok().unwrap();
    wait_for_replicas(60, h1, "web", "2/2");
    run(h1, "c1", "--network app");
    run(h2, "c2", "--network app");
    wait_for_ping(h1, "c1", "c2");
    for _ in 0..4 {
        h2.ok(&format!(
            "curl -fs -m 5 --retry 5 --retry-all-errors http://{a1}:8080/hostname"
        ));
    }
    assert_eq!(packets(&clear), Vec::<String>::new());
    let refused = pontoon(h1, "swarm anywhere off");
    assert!(refused.stderr.contains(OPT_OUT), "{refused:?}");

    assert_eq!(
        pontoon(h1, "swarm encryption off").ok().unwrap().trim(),
        "off"
    );
    wait_for_ping(h1, "c1", "c2");
    wait_until(10, "VXLAN is in the clear", || !packets(&clear).is_empty());
    assert!(h1.ok("docker info 2>&1").contains("unencrypted"));

    let switched = pontoon(h1, "swarm encryption on");
    assert!(!switched.stderr.contains("is not on"), "{switched:?}");
    switched.ok().unwrap();
    let clear = capture_clear(h1);
    wait_for_ping(h1, "c1", "c2");
    assert_eq!(packets(&clear), Vec::<String>::new());
    lab.assert_clean();
}

#[lab::test(full)]
fn a_closed_port_leaves_a_public_node_without_tasks_and_packets() {
    if skip_on_docker(NO_DEFAULT) {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = &lab.hosts();
    let [a1, a2] = [h1, h2].map(|host| make_public(host, &[]));
    h1.ok(CLOSE_TUNNEL);
    h2.ok(CLOSE_TUNNEL);
    let clear = capture_clear(h1);
    h1.ok(&format!("docker swarm init --advertise-addr {a1}"));
    create_web(h1);
    let joined = join(h2, &a2, h1);
    assert_ne!(joined.status, 0);
    wait_until(30, "the manager knows the cause", || {
        h1.ok("docker info 2>&1").contains("6783/udp")
    });
    let listed = pontoon(h1, "node ls --all");
    let doctor = pontoon(h2, "doctor");
    for said in [joined, listed, doctor] {
        let text = said.stdout + &said.stderr;
        assert!(
            text.contains("6783/udp") && text.contains(OPT_OUT),
            "{text}"
        );
    }
    assert_eq!(h2.ok("docker ps -aq"), "");
    assert_eq!(packets(&clear), Vec::<String>::new());

    h1.ok("nft delete table inet wall");
    wait_for_replicas(60, h1, "web", "2/2");
    assert_eq!(packets(&clear), Vec::<String>::new());
    lab.assert_clean();
}

#[lab::test(full)]
fn a_lan_with_docker_goes_on_while_a_public_node_waits() {
    if skip_on_docker(NO_DEFAULT) {
        return;
    }
    let (_lab, [h1, h2, h3]) =
        &mixed_swarm::hosts([Engine::Pontoon, Engine::Docker, Engine::Pontoon]);
    let all = [h1, h2, h3];
    let [a2, a3] = [h2, h3].map(|host| make_public(host, &all));
    crate::common::swarm_init(h1);
    h2.ok(&format!("ip route add {} dev eth0 src {a2}", h1.addr));
    let refused = join(h2, &a2, h1);
    assert!(refused.stderr.contains(OPT_OUT), "{refused:?}");
    h2.ok(&format!("ip route del {}", h1.addr));
    h2.sh("docker swarm leave");
    join(h2, &h2.addr.to_string(), h1).ok().unwrap();
    h1.ok("docker network create -d overlay --attachable app");

    let clear = capture_clear(h3);
    let joined = join(h3, &a3, h1);
    assert!(joined.stderr.contains("Move h2 from Docker"), "{joined:?}");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --mode global --endpoint-mode dnsrr --network app busybox sleep 1d"
    ));
    wait_for_replicas(mixed_swarm::TIMEOUT, h1, "web", "2/3");
    run(h1, "c1", "--network app");
    run(h2, "c2", "--network app");
    run(h3, "c3", "--network app");
    wait_for_ping(h1, "c1", "c2");
    assert!(!can_ping(h3, "c3", "c1"));
    assert_eq!(h3.ok("docker ps -aq -f name=web"), "");
    assert_eq!(packets(&clear), Vec::<String>::new());

    pontoon(h1, "swarm encryption off").ok().unwrap();
    wait_for_replicas(mixed_swarm::TIMEOUT, h1, "web", "3/3");
    wait_for_ping(h3, "c3", "c2");
}

#[lab::test(full)]
fn a_private_node_that_gets_a_public_address_sends_nothing_in_the_clear() {
    if skip_on_docker(NO_DEFAULT) {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = &lab.hosts();
    h1.ok(&format!("docker swarm init --advertise-addr {}", h1.addr));
    assert_eq!(join(h2, "eth0", h1).status, 0);
    h1.ok("docker network create -d overlay --attachable app");
    run(h1, "one", "--network app");
    run(h2, "two", "--network app");
    wait_for_ping(h2, "two", "one");
    let _traffic = Background::start(h2, "docker exec two ping -q -i 0.02 one");

    let clear = capture(h1, "", "-i eth0 'udp port 4789 and net 203.0.113.0/24'");
    h2.ok("ip -4 addr flush dev eth0");
    make_public(h2, &[h1]);
    h2.ok("ip route add default dev eth0");
    wait_for_ping(h1, "one", "two");
    assert_eq!(packets(&clear), Vec::<String>::new());
    lab.assert_clean();
}
