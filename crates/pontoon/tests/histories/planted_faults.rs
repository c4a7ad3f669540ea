//! The audit finds each kind of fault that is planted behind the daemon's back.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixListener;

use audit::{Scope, Site};
use lab::Lab;

use crate::common::mixed_swarm::{self, Engine};
use crate::common::{TestLab, lasting_faults, skip_on_docker, wait_until};
use crate::player::{run, scope};

const NOT_DOCKER: &str = "the audit is for Pontoon's hosts";

fn drop_all(container: &str, protocol: &str) -> String {
    format!(
        "inside {container} nft 'table ip planted {{ chain input {{ type filter hook input priority 0; ip protocol {protocol} drop; }}; }}'"
    )
}

fn undo(container: &str) -> String {
    format!("inside {container} nft delete table ip planted")
}

fn step(lab: &Lab, line: &str) {
    let output = run(lab, line);
    assert_eq!(output.status, 0, "{line}: {output:?}");
}

fn audit(lab: &Lab, scope: &Scope) -> anyhow::Result<Vec<String>> {
    Site::observe(lab, scope)?.faults()
}

/// Checks that the audit is clean before the step `plant`, and has these texts after it.
#[track_caller]
fn finds(lab: &Lab, scope: &Scope, plant: &str, texts: &[&str]) {
    assert_eq!(lasting_faults(|| audit(lab, scope)), [""; 0]);
    step(lab, plant);
    let found = audit(lab, scope).unwrap().join("\n");
    for text in texts {
        assert!(
            found.contains(text),
            "{plant}: {text} is not among:\n{found}"
        );
    }
}

#[lab::test(full)]
fn the_audit_finds_planted_faults() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let mut lab = TestLab::swarm(&[1]);
    let scope = scope(&lab);
    let [host] = lab.hosts();
    let netns = host.dir().join("exec/netns/ov-gone").display().to_string();
    let hold = format!(
        "curl -sf -X POST --unix-socket {} http://h1/pontoon/drift/hold?seconds",
        host.socket().display()
    );
    let network = &*lab.network();
    let step = |line: &str| step(network, &format!("h1 {line}"));
    let finds = |plant: &str, undo: &str, texts: &[&str]| {
        finds(network, &scope, &format!("h1 {plant}"), texts);
        step(undo);
    };
    step("docker network create -d overlay --attachable --subnet 10.61.1.0/24 n1");
    step("docker run -d --name c1 --network n1 --ip 10.61.1.100 -p 8001:80 $SERVER");
    step("docker service create $SERVICE --detach=false --name s1 --network n1 -p 8011:80 $SERVER");

    for (container, protocol, texts) in [
        ("c1", "udp", &["finds s1 at {}"][..]),
        ("c1", "tcp", &["does not reach h1/c1", "0.0.0.0:8001"]),
        (
            "$(task s1)",
            "tcp",
            &[
                ":80 does not lead to exactly the healthy tasks of s1",
                "port 8011",
            ],
        ),
    ] {
        finds(&drop_all(container, protocol), &undo(container), texts);
    }
    let address = |verb| format!("inside $(task s1) ip address {verb} 10.61.1.100/32 dev eth0");
    finds(
        &address("add"),
        &address("del"),
        &["10.61.1.100 belongs to both"],
    );
    finds(
        &format!("touch {netns}"),
        &format!("rm {netns}"),
        &["the namespace ov-gone"],
    );
    finds(
        &format!("{hold}=60 && inside c1 ip route del default && inside c1 ip link del eth0"),
        &format!("{hold}=0"),
        &[
            "default routes via []",
            "no link with 10.61.1.100",
            "not idle",
        ],
    );
    finds(
        "docker run -d --name c2 -l com.docker.swarm.task.id=$(docker service ps -q s1)-gone $SERVER",
        "docker rm -f c2",
        &["was removed, but has a process"],
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn the_audit_demands_each_host_that_the_test_does_not_name() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let mut lab = TestLab::swarm(&[3]);
    let [_, _, h3] = lab.hosts();
    let network = lab.network();
    let all = Scope::default();
    let without_h3 = Scope {
        absent: vec![h3.name.clone()],
        ..Scope::default()
    };
    let says = |network: &Lab, scope: &Scope, text: &str| {
        wait_until(30, text, || {
            audit(network, scope).is_ok_and(|faults| faults.join("\n").contains(text))
        });
    };
    step(
        network,
        "h1 docker network create -d overlay --attachable n1",
    );
    step(
        network,
        "h1 docker service create $SERVICE --detach=false --name s1 --mode global --network n1 -p 8011:80 $SERVER",
    );
    step(network, "h2 docker run -d --name c2 --network n1 $SERVER");
    says(network, &without_h3, "names h3 as absent, but it is not");

    // The audit's packets are short, so this changes nothing.
    network.swallow("h2", 1400).unwrap();
    h3.kill_daemon().unwrap();
    says(network, &all, "h3 has lost its daemon");
    let plant = format!("h2 {}", drop_all("c2", "tcp"));
    finds(
        network,
        &without_h3,
        &plant,
        &["h1/s1.", "does not reach h2/c2"],
    );
    step(network, &format!("h2 {}", undo("c2")));
    let plant = "h2 docker run -d --name c3 -l com.docker.swarm.task.id=gone $SERVER";
    finds(network, &without_h3, plant, &["task gone was removed"]);
    step(network, "h2 docker rm -f c3");

    h3.start_daemon().unwrap();
    network.partition(&["h3"]).unwrap();
    says(network, &all, "h3 is cut off");
    network.heal().unwrap();
    step(network, "h1 docker node rm --force h3");
    says(network, &all, "h3 is not a ready node");
    lab.without(&h3).assert_clean();
}

#[lab::test(full)]
fn the_audit_covers_the_containers_of_a_docker_node() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let (mut lab, _) = mixed_swarm::swarm([Engine::Pontoon, Engine::Docker]);
    let network = lab.network();
    let scope = Scope::default();
    step(
        network,
        "h1 docker network create -d overlay --attachable n1",
    );
    step(
        network,
        "h1 docker service create $SERVICE --detach=false --name s1 --constraint node.role==worker --network n1 -p 8011:80 $SERVER",
    );
    step(network, "h1 docker run -d --name c1 --network n1 $SERVER");
    for (host, container, protocol, texts) in [
        ("h1", "c1", "udp", &["finds tasks.s1 at {}"][..]),
        ("h1", "c1", "tcp", &["h2/s1.1.", "does not reach h1/c1"]),
        ("h2", "$(task s1)", "tcp", &["for h1/c1", "h1: port 8011"]),
    ] {
        let plant = format!("{host} {}", drop_all(container, protocol));
        finds(network, &scope, &plant, texts);
        step(network, &format!("{host} {}", undo(container)));
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn the_audit_sends_packets_under_policies_and_balancing_labels() {
    if skip_on_docker(NOT_DOCKER) {
        return;
    }
    let mut lab = TestLab::swarm(&[1]);
    let scope = scope(&lab);
    let network = &*lab.network();
    let step = |line: &str| step(network, &format!("h1 {line}"));
    let finds = |container: &str, plant: &str, texts: &[&str]| {
        finds(network, &scope, &format!("h1 {plant}"), texts);
        step(&undo(container));
    };
    step("docker network create -d overlay --attachable --subnet 10.61.1.0/24 n1");
    step("docker run -d --name c1 --network n1 -l team=shop $SERVER");
    step(
        "docker run -d --name c2 --network n1 --ip 10.61.1.100 -p 8001:80 -p 8002:81 \
          -l 'pontoon.allow.from=label team=shop, outside on 80' busybox sh -c 'httpd -p 81 && httpd -f'",
    );
    let texts = ["h1/c1 does not reach h1/c2", "port 0.0.0.0:8001"];
    finds("c2", &drop_all("c2", "tcp"), &texts);
    // A denied connection turns into an allowed one before the filter sees it.
    let detour = "inside c1 nft 'table ip planted { chain output { type nat hook output priority 0; tcp dport 81 dnat to 10.61.1.100:80; }; }'";
    finds("c1", detour, &["h1/c1 reaches h1/c2 at 10.61.1.100:81"]);

    step("docker rm -f c2");
    step(
        "docker service create $SERVICE --detach=false --name s1 --network n1 -p 8011:80 -l pontoon.balance.sticky=true $SERVER",
    );
    let texts = ["for h1/", "port 8011"];
    finds("$(task s1)", &drop_all("$(task s1)", "tcp"), &texts);
    lab.assert_clean();
}

#[lab::test(full)]
fn the_audit_finds_answers_that_cli_29_cannot_read() {
    if let Some(reason) = lab::missing_client("cli", "docker") {
        return lab::skip(&reason);
    }
    let lab = TestLab::without_daemons(&[1]);
    let [host] = lab.hosts();
    let socket = host.dir().join("played.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty())).concat();
            let (status, body) = match head {
                _ if head.contains("/_ping") => (200, ""),
                _ if head.contains("/containers/json") => (200, r#"[{"Id":"c1"}]"#),
                _ if head.contains("/containers/c1/json") => {
                    (200, r#"{"HostConfig":{"Dns":["pihole"]}}"#)
                }
                _ if head.contains("/networks") => {
                    (200, r#"[{"IPAM":{"Config":[{"Subnet":"10.01.0.0/24"}]}}]"#)
                }
                _ if head.contains("/info") => (200, r#"{"DefaultAddressPools":[{"Base":"odd"}]}"#),
                _ => (503, "not played"),
            };
            let _ = write!(
                &stream,
                "HTTP/1.0 {status} -\r\nApi-Version: 1.52\r\n\r\n{body}"
            );
        }
    });
    let faults = audit::unreadable_answers(&host.with_socket(socket), true).unwrap();
    assert_eq!(faults.len(), 3, "{faults:?}");
    assert!(faults[2].contains("docker info"), "{faults:?}");
    assert!(
        faults[0].contains("container inspect") && faults[0].contains("pihole"),
        "{faults:?}"
    );
    assert!(
        faults[1].contains("network ls") && faults[1].contains("10.01.0.0"),
        "{faults:?}"
    );
}
