//! The daemon is killed in the middle of a change: nothing is half done afterwards, and nothing leaks.

use std::collections::BTreeSet;
use std::time::Instant;

use crate::common::background::Background;
use crate::common::{Shell as _, TestLab, eventually_eq, footprint, skip_on_docker};
use lab::Host;

/// A command during which the daemon is killed.
struct Change {
    /// Commands that prepare the host.
    setup: &'static str,
    command: &'static str,
}

const CHANGES: &[Change] = &[
    Change {
        setup: "true",
        command: "docker network create --subnet 10.66.0.0/24 n1",
    },
    Change {
        setup: "docker network create n1",
        command: "docker network rm n1",
    },
    Change {
        setup: "docker network create n1",
        command: "docker run -d --name c1 --network n1 -p 8080:80 -p 8081:81/udp --stop-timeout 0 busybox sleep 3600",
    },
    Change {
        setup: "docker network create n1; docker network create n2; docker run -d --name c1 --network n1 busybox sleep 3600",
        command: "docker network connect n2 c1",
    },
    Change {
        setup: "docker network create n1; docker run -d --name c1 -p 8080:80 --network n1 busybox sleep 3600",
        command: "docker network disconnect n1 c1",
    },
    Change {
        setup: "docker network create n1; docker run -d --name c1 -p 8080:80 --network n1 busybox sleep 3600",
        command: "docker rm -f c1",
    },
];

/// Number of kills for each change, spread over the time that it takes.
const KILLS: u32 = 4;

fn remove_everything(host: &Host) {
    host.ok("docker ps -aq | xargs -r docker rm -f >/dev/null; docker network prune -f >/dev/null");
}

/// Checks that the kernel's state, the list of networks and the list of containers agree.
fn assert_consistent(host: &Host, what: &str) {
    let pontoon = env!("CARGO_BIN_EXE_pontoon");
    let drift = host.sh(&format!("{pontoon} drift"));
    assert_eq!(drift.status, 0, "{what}: {}{}", drift.stdout, drift.stderr);
    let lines = |line: &str| -> BTreeSet<String> {
        host.ok(line)
            .lines()
            .map(|l| l.trim().to_string())
            .collect()
    };
    let networks = host.json("docker network inspect $(docker network ls -q -f driver=bridge)");
    let mut connected = BTreeSet::new();
    for network in networks.as_array().unwrap() {
        for container in network["Containers"].as_object().unwrap().keys() {
            connected.insert(format!("{container} {}", network["Name"].as_str().unwrap()));
        }
    }
    let template =
        "{{$id := .Id}}{{range $n, $_ := .NetworkSettings.Networks}}{{$id}} {{$n}}\n{{end}}";
    let running = lines("docker ps -q --no-trunc");
    let mut listed = match running.is_empty() {
        true => BTreeSet::new(),
        false => lines(&format!("docker inspect -f '{template}' $(docker ps -q)")),
    };
    listed.remove("");
    assert_eq!(listed, connected, "{what}: containers and networks");
    let veths = lines("ip -o link show type veth | cut -d: -f2 | grep veth || true");
    assert_eq!(veths.len(), connected.len(), "{what}: {veths:?}");
    let bridges = lines("ip -o link show type bridge | cut -d: -f2");
    assert_eq!(
        bridges.len(),
        networks.as_array().unwrap().len(),
        "{what}: {bridges:?}"
    );
    let namespaces = lines(&format!("ls {}", host.dir().join("exec/netns").display()));
    assert_eq!(namespaces.len(), running.len(), "{what}: {namespaces:?}");
}

#[lab::test(full, busy)]
fn daemon_killed_during_a_change_leaves_consistent_state() {
    if skip_on_docker("Docker 20.10 leaves unfinished changes behind") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let empty = footprint(&h1);
    for Change { setup, command } in CHANGES {
        h1.ok(&format!("({setup}) >/dev/null"));
        let began = Instant::now();
        h1.ok(command);
        let took = began.elapsed();
        remove_everything(&h1);
        for kill in 1..=KILLS {
            h1.ok(&format!("({setup}) >/dev/null"));
            let change = Background::start(&h1, command);
            std::thread::sleep(took * kill / (KILLS + 1));
            h1.kill_daemon().unwrap();
            drop(change);
            h1.restart_daemon().unwrap();
            assert_consistent(
                &h1,
                &format!("{command}, killed after {:?}", took * kill / (KILLS + 1)),
            );
            remove_everything(&h1);
            eventually_eq(10, empty.clone(), || footprint(&h1));
        }
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn a_start_that_was_not_stored_keeps_the_restart_policy() {
    if skip_on_docker("it replaces Pontoon's database") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    let database = host.dir().join("data/engine.redb");
    host.ok(
        "docker run -d --name c1 --restart unless-stopped busybox sleep 1d && docker stop -t 0 c1",
    );
    host.stop_daemon().unwrap();
    let before = std::fs::read(&database).unwrap();
    host.start_daemon().unwrap();
    host.ok("docker start c1");
    host.stop_daemon().unwrap();
    std::fs::write(&database, before).unwrap();
    host.start_daemon().unwrap();
    let pid = host.ok("docker inspect -f '{{.State.Pid}}' c1");
    assert_ne!(pid, "0");
    host.ok(&format!("kill -9 {pid}"));
    eventually_eq(30, "running 1".to_owned(), || {
        host.ok("docker inspect -f '{{.State.Status}} {{.RestartCount}}' c1")
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn a_half_removed_container_does_not_pass_for_one_of_dockers() {
    if skip_on_docker("the data root is Pontoon's") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    host.ok("docker create busybox true");
    host.stop_daemon().unwrap();
    let left = host.dir().join("data/containers").join("a".repeat(64));
    std::fs::create_dir(&left).unwrap();
    std::fs::write(left.join("config.v2.json"), "{}").unwrap();
    host.start_daemon().unwrap();
    assert_eq!(host.ok("docker ps -aq | wc -l"), "1");
    lab.assert_clean();
}
