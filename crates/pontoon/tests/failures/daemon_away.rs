//! Other hosts keep the containers of a host whose daemon is away, but not for ever.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use lab::Host;

use crate::common::container::{can_ping, pid, resolve, run};
use crate::common::dns_server::dig_short;
use crate::common::mesh::{PASSWORD, join_mesh, mesh_flags};
use crate::common::swarm::{CREATE_SERVICE, network_names, task_on, wait_for_replicas};
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, skip_on_docker, start_pontoon, wait_until,
};

fn wait_for_state(manager: &Host, state: &str) {
    eventually_eq(60, state.to_owned(), || {
        manager.ok("docker node inspect h2 -f '{{.Status.State}}'")
    });
}

/// Waits until the container `client` finds so many addresses for a name.
fn wait_for_addresses(host: &Host, name: &str, count: usize) {
    eventually_eq(60, count, || resolve(host, "client", name).len());
}

/// A swarm with the container `client` on the manager, and one task of each service on the worker.
fn swarm_with(services: &[&str]) -> TestLab {
    let lab = TestLab::swarm(&[2]);
    let [h1, _] = lab.hosts();
    h1.ok("docker network create -d overlay --attachable app");
    for name in services {
        h1.ok(&format!("{CREATE_SERVICE} --name {name} --network app --constraint node.hostname==h2 busybox sleep 1d"));
    }
    run(&h1, "client", "--network app");
    for name in services {
        wait_for_replicas(60, &h1, name, "1/1");
        wait_for_addresses(&h1, &format!("tasks.{name}"), 1);
    }
    lab
}

#[lab::test(full)]
fn a_node_keeps_the_tasks_that_run_and_gets_no_new_ones() {
    if skip_on_docker("Docker's tasks end with their daemon") {
        return;
    }
    let lab = swarm_with(&["stays", "dies", "removed"]);
    let [h1, h2] = lab.hosts();
    let task = task_on(&h2, "stays");
    let dying = pid(&h2, &task_on(&h2, "dies"));
    let staying = pid(&h2, &task);
    h2.stop_daemon().unwrap();
    // The node is still ready, so one of these goes to it at first.
    h1.ok(&format!(
        "{CREATE_SERVICE} --name new --replicas 2 busybox sleep 1d"
    ));
    wait_for_state(&h1, "disconnected");
    wait_until(60, "the doctor names the node", || {
        let report = h1.sh(&format!("{} doctor", binary().display())).stdout;
        report.contains("the daemon of h2 is away")
    });
    wait_for_replicas(50, &h1, "new", "2/2");
    for name in ["tasks.dies", "tasks.removed"] {
        wait_for_addresses(&h1, name, 1);
    }

    h2.ok(&format!("kill -9 {dying}"));
    h1.ok("docker service rm removed");
    for name in ["tasks.dies", "tasks.removed"] {
        wait_for_addresses(&h1, name, 0);
        wait_until(60, "the host itself forgets the name", || {
            dig_short(&h2, &staying, name).parse::<IpAddr>().is_err()
        });
    }
    assert!(can_ping(&h1, "client", "tasks.stays"));

    h2.start_daemon().unwrap();
    wait_for_state(&h1, "ready");
    wait_for_addresses(&h1, "tasks.dies", 1);
    assert_eq!(task_on(&h2, "stays"), task);
    assert!(can_ping(&h1, "client", "tasks.stays"));
    lab.assert_clean();
}

#[lab::test(full)]
fn a_node_that_went_down_meanwhile_does_not_bring_its_tasks_back() {
    if skip_on_docker("Docker's tasks end with their daemon") {
        return;
    }
    let mut lab = swarm_with(&["db"]);
    let [h1, h2] = lab.hosts();
    let has_stand_in = || {
        h2.sh("pgrep -x pontoon-standin --ns $$ --nslist net")
            .status
            == 0
    };
    let task = pid(&h2, &task_on(&h2, "db"));
    let knows_client = || dig_short(&h2, &task, "client").parse::<IpAddr>().is_ok();
    wait_until(30, "the host knows the other's container", knows_client);
    lab.network().partition(&["h2"]).unwrap();
    h2.kill_daemon().unwrap();
    // The manager's connection to the node is still open.
    let logs = h1.sh("docker service logs db").stderr;
    assert!(logs.contains("is not available"), "{logs}");
    wait_for_state(&h1, "down");
    assert!(has_stand_in());
    lab.network().heal().unwrap();
    wait_until(60, "the stand-in ends", || !has_stand_in());
    assert!(!knows_client());
    wait_for_addresses(&h1, "tasks.db", 0);
    h2.start_daemon().unwrap();
    lab.assert_clean();
}

#[lab::test(full)]
fn the_stand_in_of_a_daemon_without_peers_calls_the_other_nodes() {
    if skip_on_docker("Docker has no stand-in") {
        return;
    }
    let lab = swarm_with(&[]);
    let [h1, h2] = lab.hosts();
    for host in [&h1, &h2] {
        host.ok(
            "nft 'add table ip wall; add chain ip wall in { type filter hook input priority 0; }; \
                 add rule ip wall in th dport 7946 drop'",
        );
    }
    let wait_for_calls = |count: u8| {
        h2.ok(&format!(
            "timeout 60 tcpdump -n -c {count} -Q in -i eth0 'dst port 7946 and tcp[tcpflags] == tcp-syn'"
        ))
    };
    h1.restart_daemon().unwrap();
    let daemon = format!("pid={},", h1.daemon_pid().unwrap());
    wait_until(30, "the daemon has relieved its stand-in", || {
        h1.ok("ss -Hltnp 'sport = :7946'").contains(&daemon)
    });
    // These take a few seconds, in which the stand-in gets its orders.
    wait_for_calls(4);
    h1.kill_daemon().unwrap();
    wait_for_calls(1);
    h1.start_daemon().unwrap();
    lab.assert_clean();
}

#[lab::test(full)]
fn a_mesh_keeps_containers_for_the_grace_period() {
    if skip_on_docker("Docker has no mesh") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    join_mesh(&h1, &h1, PASSWORD);
    let [mesh, password] = mesh_flags(&h2, &h1, PASSWORD);
    start_pontoon(&h2, &[&mesh, &password, "--away-grace=30"]);
    h2.import_busybox().unwrap();
    h1.ok("docker network create -d overlay app");
    wait_until(60, "both hosts know the network", || {
        network_names(&h2).contains("app")
    });
    run(&h2, "server", "--network app");
    run(&h1, "client", "--network app");
    wait_until(60, "the server answers", || {
        can_ping(&h1, "client", "server")
    });
    h2.kill_daemon().unwrap();
    let since = Instant::now();
    run(&h1, "new", "--network app");
    wait_until(30, "the server answers a new container", || {
        can_ping(&h1, "new", "server")
    });
    wait_until(90, "the server is dropped", || {
        resolve(&h1, "client", "server").is_empty()
    });
    let kept = since.elapsed();
    assert!(kept >= Duration::from_secs(30), "{kept:?}");
    h2.start_daemon().unwrap();
    lab.assert_clean();
}

#[lab::test(full)]
fn a_frozen_follower_does_not_hold_up_the_next_daemon() {
    if skip_on_docker("Docker has no stand-in") {
        return;
    }
    let lab = swarm_with(&["db"]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker service update -d --no-resolve-image --label-add 'pontoon.allow.from=label role=app' db");
    wait_until(60, "the policy applies", || {
        !can_ping(&h1, "client", "tasks.db")
    });
    h2.stop_daemon().unwrap();
    run(&h1, "stranger", "--network app");
    run(&h1, "friend", "--network app --label role=app");
    wait_until(60, "the task answers a new container", || {
        can_ping(&h1, "friend", "tasks.db")
    });
    assert!(!can_ping(&h1, "stranger", "tasks.db"));
    let follower = h2.ok("pgrep -x pontoon-follow --ns $$ --nslist net");
    h2.ok(&format!("kill -STOP {follower}"));
    h2.start_daemon().unwrap();
    assert!(can_ping(&h1, "friend", "tasks.db"));
    wait_until(60, "the follower is gone", || {
        h2.sh(&format!("kill -0 {follower}")).status != 0
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn a_first_policy_and_a_reused_address_work_without_the_daemon() {
    if skip_on_docker("Docker has no stand-in") {
        return;
    }
    let lab = swarm_with(&["gone"]);
    let [h1, h2] = lab.hosts();
    run(&h2, "friend", "--network app --label role=app");
    let friend = pid(&h2, "friend");
    let address = dig_short(&h2, &friend, "gone");
    h1.ok("docker service rm gone");
    let ask = || {
        h2.sh(&format!(
            "nsenter -t {friend} -n busybox nc -w 2 {address} 80 2>&1 </dev/null"
        ))
        .stdout
    };
    eventually_eq(60, String::new(), || h2.ok("docker ps -aq -f name=gone"));
    wait_until(60, "the address refuses", || ask().contains("refused"));
    h2.kill_daemon().unwrap();
    h1.ok(&format!("docker run -d --network app --ip {address} --label 'pontoon.allow.from=label role=app' busybox nc -ll -p 80 -e echo new"));
    wait_until(60, "the new container answers", || ask().contains("new"));
    h2.start_daemon().unwrap();
    lab.assert_clean();
}
