//! Containers and swarms survive a killed daemon, which finds everything again when it restarts.

use std::collections::BTreeSet;

use crate::common::background::{Background, PingMonitor};
use crate::common::container::{address, can_ping, inspect, pid, resolve, run};
use crate::common::swarm::{
    node_id, node_states, overlay_namespace, overlay_pair, remove_network, swarm_init,
    wait_for_replicas,
};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, wait_until};
use lab::Host;

#[lab::test(quick)]
fn containers_keep_running_while_the_daemon_is_down() {
    // 20.10 keeps containers running only with this flag; Pontoon always does.
    let lab = TestLab::with_flags(&[1, 1], &["--live-restore"]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker network create net");
    run(&h1, "c1", "--network net -p 8080:80 --restart always");
    h1.ok("docker run -d --name counts --network net busybox sh -c 'i=0; while :; do i=$((i+1)); echo $i; sleep 0.05; done'");
    h1.ok("docker run -d --name ends --network net busybox sh -c 'until test -e /end; do sleep 0.1; done'");
    let shown = h1.ok("docker ps --no-trunc --format '{{.ID}} {{.Names}}' -f name=c");
    let started = inspect(&h1, "c1", "{{.State.StartedAt}} {{.State.Pid}}");
    let ping = PingMonitor::start(&h1, "c1", &h2.addr.to_string());
    wait_until(5, "pings are answered", || ping.answers() > 2);
    let ends = format!("/proc/{}", pid(&h1, "ends"));
    h1.kill_daemon().unwrap();
    h1.ok(&format!("touch {ends}/root/end"));
    wait_until(5, "a container ends while the daemon is down", || {
        !std::path::Path::new(&ends).exists()
    });
    h1.restart_daemon().unwrap();
    assert_eq!(
        h1.ok("docker ps --no-trunc --format '{{.ID}} {{.Names}}' -f name=c"),
        shown
    );
    assert_eq!(
        inspect(&h1, "c1", "{{.State.StartedAt}} {{.State.Pid}}"),
        started
    );
    eventually_eq(5, "exited 0".to_string(), || {
        inspect(&h1, "ends", "{{.State.Status}} {{.State.ExitCode}}")
    });
    assert_eq!(h1.ok("docker exec c1 echo hello"), "hello");
    assert_eq!(
        resolve(&h1, "c1", "counts"),
        BTreeSet::from([address(&h1, "counts", "net")])
    );
    assert!(can_ping(&h1, "c1", "counts"));
    // The log has no gap.
    let followed = Background::start(&h1, "docker logs -f counts");
    let last = || {
        followed
            .output()
            .lines()
            .last()
            .and_then(|line| line.parse::<usize>().ok())
            .unwrap_or(0)
    };
    let before = h1.ok("docker logs counts").lines().count();
    wait_until(5, "the log grows", || last() > before + 5);
    assert!(
        followed
            .output()
            .lines()
            .enumerate()
            .all(|(n, line)| line == (n + 1).to_string())
    );
    assert_eq!(ping.lost(), Vec::<String>::new());
    // The restarted daemon can change what it found.
    h1.ok("docker stop -t 0 counts && docker rm counts ends");
    run(&h1, "c3", "--network net");
    assert!(can_ping(&h1, "c1", "c3"));
    h1.ok("docker rm -f c1 c3 && docker network rm net");
    lab.assert_clean();
}

#[lab::test(quick, other_paths)]
fn swarm_keeps_working_while_daemons_restart() {
    if skip_on_docker("Docker's containers end with their daemon") {
        return;
    }
    let (lab, h1, h2) = overlay_pair();
    h1.ok("docker service create --no-resolve-image --detach --name web --network att --replicas 2 busybox sleep infinity");
    wait_for_replicas(20, &h1, "web", "2/2");
    let tasks = h1.ok("docker service ps -q web | sort");
    let (a1, a2) = (address(&h1, "c1", "att"), address(&h2, "c2", "att"));
    let neighbour_monitor = |host: &Host| {
        let line = format!(
            "nsenter --net={} ip -ts monitor neigh",
            overlay_namespace(host)
        );
        Background::start(host, &line)
    };
    let monitors = [(neighbour_monitor(&h1), &a2), (neighbour_monitor(&h2), &a1)];
    for (host, own, other, there) in [(&h2, "c2", "c1", &h1), (&h1, "c1", "c2", &h2)] {
        let ping = PingMonitor::start(&h1, "c1", &a2);
        let back = PingMonitor::start(&h2, "c2", &a1);
        let before = host.ok("docker ps -q --no-trunc | sort");
        wait_until(5, "pings are answered", || {
            ping.answers() > 2 && back.answers() > 2
        });
        host.kill_daemon().unwrap();
        let so_far = ping.answers();
        wait_until(
            10,
            "pings are answered for two seconds without the daemon",
            || ping.answers() > so_far + 20,
        );
        host.restart_daemon().unwrap();
        assert_eq!(
            host.ok("docker ps -q --no-trunc | sort"),
            before,
            "right after the restart of {}",
            host.name
        );
        assert_eq!(host.ok(&format!("docker exec {own} echo hello")), "hello");
        wait_until(5, "names resolve", || {
            resolve(host, own, other).len() == 1 && resolve(host, own, "tasks.web").len() == 2
        });
        assert!(can_ping(host, own, other) && can_ping(there, other, own));
        // A container that starts later is known on both hosts.
        run(there, "late", "--network att");
        wait_until(5, "the new container is reached", || {
            can_ping(host, own, "late")
        });
        there.ok("docker rm -f late");
        wait_until(15, "the removed container's name is gone", || {
            resolve(host, own, "late").is_empty()
        });
        assert_eq!(
            [ping.lost(), back.lost()].concat(),
            Vec::<String>::new(),
            "{}",
            host.name
        );
    }
    // The neighbour entries of the other host's containers were never deleted.
    for (monitor, address) in &monitors {
        let output = monitor.output();
        let deleted = output.lines().filter(|line| line.contains("Deleted"));
        let deleted = deleted.filter(|line| line.contains(&format!(" {address} dev vxlan0")));
        assert_eq!(deleted.collect::<Vec<_>>(), Vec::<&str>::new());
    }
    eventually_eq(10, "Ready Ready".to_string(), || node_states(&h1));
    assert_eq!(h1.ok("docker service ls --format '{{.Replicas}}'"), "2/2");
    assert_eq!(h1.ok("docker service ps -q web | sort"), tasks);
    h1.ok("docker service scale -d web=4");
    wait_for_replicas(20, &h1, "web", "4/4");
    h1.ok("docker service rm web");
    h1.ok("docker rm -f c1");
    h2.ok("docker rm -f c2");
    remove_network(20, &h1, "att");
    lab.assert_clean();
}

#[lab::test(full)]
fn swarm_state_that_cannot_be_read_is_kept() {
    if skip_on_docker("Docker stores a swarm's state in other files") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    swarm_init(&h1);
    let id = node_id(&h1);
    let path = h1.dir().join("data/swarm/raft/store.redb");
    h1.stop_daemon().unwrap();
    let intact = std::fs::read(&path).unwrap();
    std::fs::write(&path, &intact[..intact.len() / 2]).unwrap();
    h1.restart_daemon().unwrap();
    let state = || h1.ok("docker info --format '{{.Swarm.LocalNodeState}}'");
    assert_eq!(state(), "error");
    let error = h1.ok("docker info --format '{{.Swarm.Error}}'");
    assert!(error.contains("store.redb"), "{error}");
    for (command, expected) in [
        ("swarm init", "This node is already part of a swarm."),
        ("swarm leave", "Use `--force` to delete it"),
    ] {
        let refused = h1.sh(&format!("docker {command}")).stderr;
        assert!(refused.contains(expected), "{command}: {refused}");
    }
    std::fs::write(&path, &intact).unwrap();
    h1.restart_daemon().unwrap();
    assert_eq!(state(), "active");
    assert_eq!(node_id(&h1), id);

    h1.ok("echo s3cret | docker secret create s - && docker service create -d --name sv --secret s -p 8081:80 busybox sleep 1d");
    wait_for_replicas(60, &h1, "sv", "1/1");
    let task = pid(&h1, &h1.ok("docker ps -q"));
    run(&h1, "own", "--label com.docker.swarm.task.id=copied");
    h1.stop_daemon().unwrap();
    std::fs::write(&path, &intact[..intact.len() / 2]).unwrap();
    h1.restart_daemon().unwrap();
    h1.ok("docker swarm leave --force");
    assert_eq!(state(), "inactive");
    assert_eq!(h1.ok("docker ps -a --format '{{.Names}}'"), "own");
    assert_eq!(h1.ok("docker network ls -q -f scope=swarm"), "");
    let secrets = h1.dir().join("exec/swarm");
    h1.ok(&format!(
        "! test -e /proc/{task} && ! grep -rs s3cret {}",
        secrets.display()
    ));
    swarm_init(&h1);
    h1.ok("docker swarm leave --force");
}
