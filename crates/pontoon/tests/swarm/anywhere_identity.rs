//! The tunnel's key under autolock, clones, broken disks, and managers with several addresses.

use lab::{Host, Router};

use super::encryption_failures::{capture, packets};
use crate::common::anywhere::{join_as_printed, switch_on};
use crate::common::background::PingMonitor;
use crate::common::container::{address, can_ping, run};
use crate::common::swarm::{node_id, node_states};
use crate::common::{Shell as _, TestLab, skip_on_docker, wait_until};

/// Runs `c1` and `c2` in a new swarm.
fn found([h1, h2]: [&Host; 2], flags: &str) {
    h1.ok(&format!("docker swarm init {flags}"));
    join_as_printed(h2, h1);
    h1.ok("docker network create -d overlay --attachable app");
    run(h1, "c1", "--network app");
    run(h2, "c2", "--network app");
}

fn monitor(h1: &Host, h2: &Host) -> PingMonitor {
    wait_until(30, "c2 reaches c1", || can_ping(h2, "c2", "c1"));
    PingMonitor::start(h2, "c2", &address(h1, "c1", "app"))
}

fn assert_none_lost(pings: PingMonitor) {
    let enough = pings.answers() + 200;
    wait_until(60, "pings are answered", || pings.answers() > enough);
    assert_eq!(pings.lost(), Vec::<String>::new());
}

fn start_clone(original: &Host, clone: &Host) {
    clone.stop_daemon().unwrap();
    clone.ok(&format!(
        "cp -a {}/data/swarm {}/data/",
        original.dir().display(),
        clone.dir().display()
    ));
    clone.start_daemon().unwrap();
}

#[lab::test(full)]
fn the_tunnels_key_is_locked_and_replaced_with_the_certificates() {
    if skip_on_docker("Docker has no tunnel between all nodes") {
        return;
    }
    let lab = TestLab::new(&[3]);
    let [h1, h2, spare] = &lab.hosts();
    found([h1, h2], "--autolock");
    switch_on(h1, "");
    let pings = monitor(h1, h2);
    let key = |host: &Host| std::fs::read(host.dir().join("exec/tunnel.json")).unwrap();
    let former = [h1, h2].map(key);
    h2.stop_daemon().unwrap();
    wait_until(60, "h2 is away", || {
        h1.ok("docker node ls").contains("Disconnected")
    });
    h1.ok("docker swarm ca --rotate -d");
    assert_none_lost(pings);
    h2.start_daemon().unwrap();
    let pings = monitor(h1, h2);
    wait_until(60, "both keys are new", || {
        key(h1) != former[0] && key(h2) != former[1]
    });

    // A rotation renews each certificate twice.
    assert_none_lost(pings);
    let pings = monitor(h1, h2);
    let unlock = format!(
        "echo {} | docker swarm unlock",
        h1.ok("docker swarm unlock-key -q")
    );
    h1.restart_daemon().unwrap();
    start_clone(h1, spare);
    assert_none_lost(pings);
    assert_eq!(spare.ok("ss -Hlun 'sport = :6783'"), "");
    spare.ok("docker swarm leave --force");

    h1.power_off().unwrap();
    h1.start_daemon().unwrap();
    h1.ok(&unlock);
    wait_until(60, "c1 starts", || h1.sh("docker start c1").status == 0);
    wait_until(60, "c2 reaches c1", || can_ping(h2, "c2", "c1"));
    lab.assert_clean();
}

#[lab::test(full)]
fn a_clone_is_named_and_takes_nothing_from_the_original() {
    if skip_on_docker("Docker has no tunnel between all nodes") {
        return;
    }
    let lab = TestLab::new(&[3]);
    let [h1, h2, clone] = &lab.hosts();
    found([h1, h2], "");
    switch_on(h1, "");
    let pings = monitor(h1, h2);
    let nodes = node_states(h1);
    let sent = capture(clone, "", "-i eth0 port 6783");
    start_clone(h2, clone);
    wait_until(30, "the clone is told", || {
        clone.sh("docker info").stdout.contains("is its clone")
    });
    wait_until(60, "the clone gives up", || {
        std::fs::read_to_string(clone.log())
            .unwrap()
            .contains("it stays out of the swarm")
    });
    assert_eq!(node_states(h1), nodes);
    assert_eq!(packets(&sent), Vec::<String>::new());
    clone.ok("docker swarm leave");
    join_as_printed(clone, h1);
    assert_ne!(node_id(clone), node_id(h2));
    assert_none_lost(pings);
    lab.assert_clean();
}

#[lab::test(full)]
fn a_node_that_cannot_store_the_switch_keeps_encrypting_after_a_restart() {
    if skip_on_docker("Docker has no tunnel between all nodes") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = &lab.hosts();
    found([h1, h2], "");
    // Folders in their places fail the writes, as a full disk does.
    let dir = h2.dir().join("data/swarm").display().to_string();
    h2.ok(&format!(
        "mkdir {dir}/directory.json {dir}/tunnel-packet-numbers"
    ));
    switch_on(h1, "");
    let pings = monitor(h1, h2);
    let clear = capture(h2, "", "-i eth0 udp port 4789");
    h1.stop_daemon().unwrap();
    h2.stop_daemon().unwrap();
    h2.ok(&format!("rmdir {dir}/directory.json"));
    h2.start_daemon().unwrap();
    assert_none_lost(pings);
    assert_eq!(packets(&clear), Vec::<String>::new());
    h1.start_daemon().unwrap();
    wait_until(60, "the file is written", || {
        h2.sh(&format!("test -f {dir}/directory.json")).status == 0
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn a_home_worker_outlives_its_manager_although_the_others_advertise_private_addresses() {
    if skip_on_docker("Docker has no tunnel between all nodes") {
        return;
    }
    let mut lab = TestLab::without_daemons(&[4]);
    lab.network()
        .put_behind(Router::Symmetric, &["h4"])
        .unwrap();
    let hosts @ [h1, h2, h3, home] = &lab.hosts();
    for host in hosts {
        crate::common::start_daemon(host, &[]);
        host.import_busybox().unwrap();
    }
    for (host, number) in [h1, h2, h3].into_iter().zip(1..) {
        host.ok(&format!("ip address add 172.30.0.{number}/24 dev eth0"));
    }
    home.ok("ip route add blackhole 172.30.0.0/24");
    h1.ok("docker swarm init --advertise-addr 172.30.0.1");
    let join = |role| {
        format!(
            "docker swarm join --token {}",
            h1.ok(&format!("docker swarm join-token -q {role}"))
        )
    };
    // The leader reaches this manager, but not the other way round.
    h2.ok("ip route add blackhole 172.30.0.1");
    let refused = h2.sh(&format!(
        "{} --advertise-addr {} {}",
        join("manager"),
        h2.addr,
        h1.addr
    ));
    assert!(
        refused.stderr.contains("does not answer at 172.30.0.1"),
        "{refused:?}"
    );
    h2.ok("ip route del blackhole 172.30.0.1");
    for (host, number) in [(h2, 2), (h3, 3)] {
        host.ok(&format!(
            "{} --advertise-addr 172.30.0.{number} 172.30.0.1",
            join("manager")
        ));
    }
    switch_on(h1, "");
    home.ok(&format!("{} {}", join("worker"), h1.addr));
    h1.ok("docker network create -d overlay --attachable app");
    run(h2, "c2", "--network app");
    run(home, "before", "--network app");
    h1.power_off().unwrap();
    // This needs both a session and a path.
    wait_until(60, "a new container reaches c2", || {
        home.sh("docker run --rm --network app busybox ping -c 1 -w 5 c2")
            .status
            == 0
    });
    assert!(can_ping(home, "before", "c2"));
    h1.start_daemon().unwrap();
    lab.assert_clean();
}

#[lab::test(full)]
fn a_swarm_without_the_tunnel_names_its_closed_data_path_port() {
    if skip_on_docker("Docker does not check the port") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let hosts @ [h1, h2] = &lab.hosts();
    h2.ok("nft 'add table inet wall; add chain inet wall input { type filter hook input priority 0; }; add rule inet wall input udp dport 4789 drop'");
    h1.ok("docker swarm init");
    join_as_printed(h2, h1);
    let warns = |host: &Host| host.ok("docker info 2>&1").contains("Open 4789/udp");
    wait_until(60, "both nodes warn", || hosts.iter().all(warns));
    assert!(
        h1.ok(&format!(
            "{} node ls 2>&1",
            crate::common::binary().display()
        ))
        .contains("Open 4789/udp")
    );
    h2.ok("nft delete table inet wall");
    wait_until(30, "the warnings end", || !hosts.iter().any(warns));
    lab.assert_clean();
}
