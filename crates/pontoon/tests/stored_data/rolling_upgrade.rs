//! Replaces the program of the last release by this one, host by host, under running containers.
//! `make test-all PARTS=upgrade` runs these tests.

use std::path::Path;
use std::process::Command;

use lab::{Host, Router};
use serde_json::json;

use crate::common::background::PingMonitor;
use crate::common::container::{address, can_ping, run};
use crate::common::etcd::Etcd;
use crate::common::flannel::Agent;
use crate::common::mesh::{PASSWORD, host_states, mesh_flags, mesh_hosts};
use crate::common::registry::{Options, Registry};
use crate::common::swarm::{
    CREATE_SERVICE, swarm_init, swarm_join, swarm_join_as, task_on, wait_for_replicas,
};
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, last_release, share_busybox, wait_until,
};
use crate::description::{assert_nothing_lost, describe};
use crate::site::{Sharing, Site, fetches};

/// Replaces the host's program as a package does.
fn install(host: &Host, program: &Path) {
    let (program, dir) = (program.display(), host.dir());
    host.ok(&format!(
        "cd {} && cp {program} new && mv new pontoon",
        dir.display()
    ));
}

fn upgrade(sharing: Sharing, order: [usize; 2]) -> Site {
    let site = Site::new(sharing);
    for host in &site.hosts {
        install(host, &last_release::program());
        site.starter(&host.dir().join("pontoon"))(host);
    }
    site.fill();
    let [h1, h2] = &site.hosts;
    let names_resolve = || {
        fetches(h1, "on-h1", "on-h2");
        fetches(h2, "on-h2", "on-h1");
    };
    names_resolve();
    let before = describe(&site.hosts);
    let pings = PingMonitor::start(h2, "on-h2", &address(h1, "on-h1", "app"));
    for host in order.map(|index| &site.hosts[index]) {
        install(host, &binary());
        host.restart_daemon().unwrap();
        assert!(
            !std::fs::read_to_string(host.log())
                .unwrap()
                .contains("killing a process")
        );
        names_resolve();
        // Long enough for a daemon to drop what the others have not announced again.
        let enough = pings.answers() + 200;
        wait_until(60, "pings are answered", || pings.answers() > enough);
    }
    assert_eq!(pings.lost(), Vec::<String>::new());
    assert_nothing_lost(before, &site.hosts, false);
    site.assert_works();
    site
}

/// Writes an archive for `docker load`, with an empty layer after each of many others, as BuildKit
/// adds one for each step that changes nothing.
fn many_layered_image(dir: &Path, name: &str) {
    std::fs::create_dir_all(dir.join("www")).unwrap();
    std::fs::write(dir.join("0.tar"), lab::busybox_tar().unwrap()).unwrap();
    std::fs::write(dir.join("empty.tar"), [0; 1024]).unwrap();
    let run = |line: &str| {
        let output = Command::new("sh")
            .args(["-ec", line])
            .current_dir(dir)
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    run("for n in $(seq 19); do echo hello $n >www/index.html; tar -cf $n.tar www; done");
    let layers = (0..20).flat_map(|n| [format!("{n}.tar"), "empty.tar".to_owned()]);
    let layers: Vec<_> = layers.collect();
    let digests = run(&format!("sha256sum {}", layers.join(" ")));
    let digests: Vec<_> = digests
        .lines()
        .map(|line| format!("sha256:{}", &line[..64]))
        .collect();
    let architecture = run("dpkg --print-architecture");
    let config = json!({
        "architecture": architecture.trim(), "os": "linux",
        "config": {"Cmd": ["httpd", "-f", "-h", "/www"]},
        "rootfs": {"type": "layers", "diff_ids": digests},
    });
    let manifest = json!([{"Config": "config.json", "RepoTags": [name], "Layers": layers}]);
    std::fs::write(dir.join("config.json"), config.to_string()).unwrap();
    std::fs::write(dir.join("manifest.json"), manifest.to_string()).unwrap();
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn swarm_manager_first() {
    let site = upgrade(Sharing::Swarm, [0, 1]);
    let [h1, h2] = &site.hosts;
    let registry = Registry::start(&site.lab.outside(), 5000, Options::default());
    let (image, dir) = (
        format!("{}/layers:1", registry.address),
        h1.dir().join("layers"),
    );
    many_layered_image(&dir, &image);
    h1.ok(&format!(
        "tar -C {} -c . | docker load && docker push {image} && docker rmi {image}",
        dir.display()
    ));
    h1.ok(&format!(
        "{CREATE_SERVICE} --name layers --mode global --network app {image}"
    ));
    wait_for_replicas(60, h1, "layers", "2/2");
    let fetch = format!(
        "docker exec {} wget -qO- http://layers/",
        task_on(h2, "layers")
    );
    fetches(h1, "on-h1", "layers");
    fetches(h2, "on-h2", "layers");
    assert_eq!(h2.ok(&fetch), "hello 19");
    site.lab.assert_clean();
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn swarm_worker_first() {
    upgrade(Sharing::Swarm, [1, 0]).lab.assert_clean();
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn anywhere() {
    upgrade(Sharing::Anywhere, [0, 1]).lab.assert_clean();
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn two_managers() {
    upgrade(Sharing::Managers, [1, 0]).lab.assert_clean();
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn managers_with_an_external_store() {
    upgrade(Sharing::SwarmStore, [0, 1]).lab.assert_clean();
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn mesh() {
    upgrade(Sharing::Mesh, [0, 1]).lab.assert_clean();
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn mesh_whose_relay_is_first() {
    upgrade_relayed_mesh([0, 1, 2]);
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn mesh_whose_relay_is_last() {
    upgrade_relayed_mesh([2, 1, 0]);
}

fn upgrade_relayed_mesh(order: [usize; 3]) {
    let mut lab = TestLab::without_daemons(&[3]);
    for host in ["h2", "h3"] {
        lab.network()
            .put_behind(Router::Symmetric, &[host])
            .unwrap();
    }
    let hosts @ [h1, h2, h3] = &lab.hosts();
    for host in hosts {
        install(host, &last_release::program());
        let [mesh, password] = mesh_flags(host, h1, PASSWORD);
        host.spawn_pontoon(&host.dir().join("pontoon"), &[&mesh, &password])
            .unwrap();
    }
    eventually_eq(60, "h1:direct h2:own h3:relayed".into(), || host_states(h2));
    eventually_eq(60, "h1:direct h2:relayed h3:own".into(), || host_states(h3));
    // The old and the new tunnel process share their sockets for only some milliseconds.
    let pings = PingMonitor::every(
        0.005,
        h2,
        "/proc/self/ns/net",
        mesh_hosts(h2)[2]["Address"].as_str().unwrap(),
    );
    let ping_on = || {
        let enough = pings.answers() + 3000;
        wait_until(60, "pings are answered", || pings.answers() > enough);
    };
    for host in order.map(|index| &hosts[index]) {
        install(host, &binary());
        host.restart_daemon().unwrap();
        ping_on();
    }
    assert_eq!(pings.lost(), Vec::<String>::new());
    lab.assert_clean();
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn cluster_store() {
    upgrade(Sharing::ClusterStore, [0, 1]).lab.assert_clean();
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn flannel_with_another_prefix() {
    for (backend, device) in [("udp", "flannel0"), ("vxlan", "flannel.1")] {
        let lab = TestLab::without_daemons(&[3]);
        let [h1, h2, fresh] = lab.hosts();
        let etcd = Etcd::start(&lab.outside());
        let config = json!({"Network": "10.5.0.0/16", "Backend": {"Type": backend}});
        etcd.ctl(&format!("put /atomic.io/network/config '{config}'"));
        let flags = "--ip-masq --etcd-prefix=/atomic.io/network";
        let mut agents = [&h1, &h2]
            .map(|host| Agent::start_program(last_release::program(), host, &etcd, flags));
        let [from, to] = agents.each_ref().map(Agent::take_address);
        let can_ping = || h1.sh(&format!("ping -c1 -W1 -I {from} {to}")).status == 0;
        wait_until(20, "the last release routes", can_ping);

        let never_upgraded = Agent::start(&fresh, &etcd, flags);
        let objects = |host: &Host| {
            host.ok("(ip -br link | grep -o '^flannel[^ ]*'; nft list tables) | sort")
        };
        assert!(objects(&fresh).contains(device));
        for agent in &mut agents {
            agent.stop();
            agent.program = binary();
            agent.start_again();
            wait_until(20, "the hosts reach each other", can_ping);
            wait_until(20, "no device or table is left over", || {
                objects(&agent.host) == objects(&fresh)
            });
        }
        drop((agents, never_upgraded));
        lab.assert_clean();
    }
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn a_container_keeps_the_route_into_its_vpn() {
    let lab = TestLab::without_daemons(&[1]);
    let [host] = lab.hosts();
    install(&host, &last_release::program());
    host.spawn_pontoon(&host.dir().join("pontoon"), &[])
        .unwrap();
    host.import_busybox().unwrap();
    host.ok("docker network create app");
    run(&host, "db", "--network app");
    run(&host, "vpn", "--network app --cap-add NET_ADMIN");
    host.ok("docker exec vpn ip route replace default dev lo");
    install(&host, &binary());
    host.restart_daemon().unwrap();
    assert!(can_ping(&host, "vpn", "db"));
    host.ok("docker exec vpn ip route del default dev lo");
    host.restart_daemon().unwrap();
    assert!(!host.ok("docker exec vpn ip route").contains("default"));
    host.ok("docker rm -f vpn");
    lab.assert_clean();
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn a_container_keeps_its_streams_and_its_log() {
    let lab = TestLab::without_daemons(&[1]);
    let [host] = lab.hosts();
    install(&host, &last_release::program());
    host.spawn_pontoon(&host.dir().join("pontoon"), &[])
        .unwrap();
    host.import_busybox().unwrap();
    host.ok("docker run -di --name shell --stop-timeout 0 --log-opt max-size=20k --log-opt max-file=3 busybox sh
             docker run -dit --name terminal busybox sh");
    let count = |from: u32| {
        let to = from + 499;
        host.sh(&format!(
            "echo seq {from} {to} | timeout -s KILL 2 docker attach --sig-proxy=false shell"
        ));
        eventually_eq(20, to.to_string(), || host.ok("docker logs --tail 1 shell"));
    };
    let assert_ends_with = |last: u32| {
        let log = host.ok("docker logs shell");
        let first: u32 = log.lines().next().unwrap().parse().unwrap();
        assert!(first > 1 && first <= last - 499, "{first}");
        assert!(log.lines().eq((first..=last).map(|n| n.to_string())));
    };
    count(1);
    install(&host, &binary());
    host.restart_daemon().unwrap();
    (501..3000).step_by(500).for_each(count);
    assert_ends_with(3000);
    host.ok(&format!(
        "curl -fs -X POST --unix-socket {} 'http://d/containers/terminal/resize?h=31&w=97'",
        host.socket().display()
    ));
    eventually_eq(20, "31 97".to_owned(), || {
        host.ok("docker exec terminal stty -F /dev/pts/0 size")
    });
    host.ok("docker kill terminal");
    assert_eq!(host.ok("docker wait terminal"), "137");

    host.ok("docker restart shell");
    assert_ends_with(3000);
    count(3001);
    assert_ends_with(3500);
    host.ok(
        r#"grep -F '"log":"3500\n"' $(docker inspect -f {{.LogPath}} shell) && docker rm -f shell"#,
    );
    lab.assert_clean();
}

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn databases_keep_their_nodes_whichever_release_leads() {
    let lab = TestLab::without_daemons(&[3]);
    let hosts = lab.hosts();
    let [h1, h2, h3] = &hosts;
    for host in &hosts {
        install(host, &last_release::program());
        host.spawn_pontoon(&host.dir().join("pontoon"), &[])
            .unwrap();
    }
    share_busybox(&hosts);
    swarm_init(h1);
    swarm_join_as("manager", h2, h1);
    swarm_join(h3, h1);
    let tried = |host: &Host, line: &str| wait_until(120, line, || host.sh(line).status == 0);
    let create = |host: &Host, name: &str, volume: &str, flags: &str| {
        let options =
            format!("-l pontoon.stay-with-volumes=true --mount src={volume},dst=/data {flags}");
        tried(
            host,
            &format!("{CREATE_SERVICE} --name {name} {options} busybox sleep 1d"),
        );
    };
    let start_on_worker = |host: &Host, name: &str| {
        create(host, name, name, "--constraint node.role==worker");
        wait_for_replicas(120, host, name, "1/1");
        tried(
            host,
            &format!("docker service update -d --constraint-rm node.role==worker {name}"),
        );
    };
    let waits = |host: &Host, name: &str| {
        tried(
            host,
            &format!(
                "docker service ps --no-trunc -f desired-state=running {name} | grep 'waits for its volumes on node h3'"
            ),
        );
    };
    let hand_over = |from: &Host, to: &Host| {
        tried(to, &format!("docker node demote {}", from.name));
        tried(from, "docker node ls 2>&1 | grep 'not a swarm manager'");
        tried(to, &format!("docker node promote {}", from.name));
        tried(from, "docker node ls");
    };
    start_on_worker(h1, "removed");
    start_on_worker(h1, "older");
    h1.ok("docker service rm removed");
    install(h2, &binary());
    h2.restart_daemon().unwrap();
    hand_over(h1, h2);
    start_on_worker(h2, "newer");
    h2.ok("docker node update --availability drain h3");
    create(h2, "renamed", "removed", "");
    for name in ["older", "newer", "renamed"] {
        waits(h2, name);
    }
    h2.ok("docker service rm renamed");

    hand_over(h2, h1);
    tried(h1, "docker service update -d --force newer");
    waits(h1, "newer");
    tried(
        h2,
        &format!("{} swarm release older --to h2", binary().display()),
    );
    tried(h2, "docker ps | grep older");

    for host in [h1, h3] {
        install(host, &binary());
        host.restart_daemon().unwrap();
    }
    tried(h1, "docker node update --availability active h3");
    tried(h3, "docker ps | grep newer");
    tried(
        h1,
        &format!(
            "{} swarm volumes | grep -E 'older +h2 .* older.1'",
            binary().display()
        ),
    );
    lab.assert_clean();
}
