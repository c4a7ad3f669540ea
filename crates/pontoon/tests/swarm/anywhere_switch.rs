//! `pontoon swarm anywhere on` and `off` while containers run, on a flat network.

use std::net::TcpStream;

use lab::Host;

use super::encryption_failures::{capture, packets};
use super::fast_path::is_fast;
use crate::common::anywhere::{join_command, switch_on};
use crate::common::background::{Background, PingMonitor};
use crate::common::container::{
    address, can_ping_v6, can_ping_with_size, can_ping_without_daemon, pid, run,
};
use crate::common::http_service::{CLIENT_ADDRESS_SERVER, send_requests, set_of};
use crate::common::swarm::{
    CREATE_SERVICE, change_address, run_overlay_pair, swarm_join_by_route, wait_for_replicas,
};
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, binary, footprint, skip_on_docker, wait_until,
};

const DROP_NEW_INPUT: &str = "nft 'add table inet wall; \
    add chain inet wall input { type filter hook input priority 0; policy drop; }; \
    add rule inet wall input iif lo accept; \
    add rule inet wall input ct state established,related accept'";
/// VXLAN at the first test's port, gossip, the ESP of encrypted networks, and fragments.
const OUTSIDE_THE_TUNNEL: &str = "-i eth0 'udp dst port 7789 or port 7946 or udp port 4500 \
    or net 240.67.0.0/16 or ip[6:2] & 0x3fff != 0'";

fn switch_off(manager: &Host, flags: &str) {
    manager.ok(&format!(
        "{} swarm anywhere off {flags}",
        binary().display()
    ));
}

fn tunnel_process(host: &Host) -> Option<String> {
    let sockets = host.ok("ss -Hlunp 'sport = :6783'");
    let (_, rest) = sockets.split_once("pid=")?;
    Some(rest.split(',').next()?.to_owned())
}

fn wait_until_tunnel_is_removed(host: &Host) {
    wait_until(30, "the tunnel's process and namespace are gone", || {
        tunnel_process(host).is_none() && !footprint(host).contains(&"anywhere".to_owned())
    });
}

fn wait_for_large_ping(host: &Host, container: &str, target: &str) {
    wait_until(60, &format!("{container} reaches {target}"), || {
        can_ping_with_size(host, container, target, 4000)
    });
}

fn assert_one_node_cannot_fill_the_managers_port(manager: &Host, worker: &Host) {
    let listing = manager.json(&format!("{} node ls --format json", binary().display()));
    let address = listing[0]["Address"].as_str().unwrap();
    let netns = worker.dir().join("exec/netns/anywhere");
    let mut open = Vec::new();
    wait_until(60, "the manager refuses further connections", || {
        let connect = || Vec::from_iter((0..100).map(|_| TcpStream::connect((address, 2377))));
        open = netstate::run_in_netns(&netns, connect).unwrap();
        let log = std::fs::read_to_string(manager.log()).unwrap();
        log.contains("swarm port in the tunnel")
    });
}

/// Runs `switch` while `c1` pings `c2` on both networks and the service's address, and looks up `c2`.
fn under_traffic(h1: &Host, h2: &Host, switch: impl FnOnce()) {
    let service = h1.ok("docker exec c1 ping -4 -c1 -W1 web | sed -n '1s/.*(\\(.*\\)).*/\\1/p'");
    let targets = [
        address(h2, "c2", "plain"),
        address(h2, "c2", "secret"),
        service,
    ];
    let pings = targets
        .each_ref()
        .map(|to| PingMonitor::start(h1, "c1", to));
    let lookups = "for i in $(seq 6000); do [ -e /stop ] && break; nslookup -type=a c2. 2>&1 \
                   | grep -c -E \"^Name|timed out\"; sleep 0.1; done; rm -f /stop";
    let mut lookups = Background::start(h1, &format!("docker exec c1 sh -c '{lookups}'"));
    wait_until(30, "pings and lookups run", || {
        lookups.lines() > 0 && pings.iter().all(|ping| ping.answers() > 0)
    });
    switch();
    for (ping, target) in pings.into_iter().zip(targets) {
        let before = ping.answers();
        wait_until(60, "pings are answered again", || ping.answers() > before);
        let lost = ping.lost();
        assert!(
            lost.len() <= 20,
            "a pause of over two seconds to {target}: {lost:?}"
        );
    }
    wait_until(30, "gossip has both nodes", || {
        h1.ok("docker network inspect plain -f '{{len .Peers}}'") == "2"
    });
    h1.ok("docker exec c1 touch /stop");
    wait_until(30, "the lookups end", || lookups.status().is_some());
    assert!(!lookups.output().contains('0'), "{}", lookups.output());
}

#[lab::test(full)]
fn switching_keeps_tasks_and_names_and_leaves_nothing_in_the_clear() {
    if skip_on_docker("Docker has no tunnel between all nodes") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = &lab.hosts();
    h1.ok("docker swarm init --data-path-port 7789");
    swarm_join_by_route(h2, h1);
    h1.ok("docker network create -d overlay --attachable --ipv6 plain");
    h1.ok("docker network create -d overlay --attachable --opt encrypted secret");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --network plain -p 8080:80 --constraint node.role==worker \
         {CLIENT_ADDRESS_SERVER}"
    ));
    for (host, container) in [(h1, "c1"), (h2, "c2")] {
        run(host, container, "--network plain");
        host.ok(&format!("docker network connect secret {container}"));
    }
    wait_for_replicas(60, h1, "web", "1/1");
    wait_for_large_ping(h1, "c1", "web");
    wait_for_large_ping(h1, "c1", "c2.secret");
    let task = h1.ok("docker service ps -q web");
    let c1 = pid(h1, "c1");
    let c2 = address(h2, "c2", "plain");
    let vni = h1.ok("docker network inspect secret \
                     -f '{{index .Options \"com.docker.network.driver.overlay.vxlanid_list\"}}'");
    let secret = capture(
        h1,
        "",
        &format!("-i eth0 'udp dst port 7789 and udp[12:4] >> 8 = {vni}'"),
    );
    let check_traffic = || {
        wait_for_large_ping(h1, "c1", "c2.plain");
        wait_for_large_ping(h2, "c2", "c1.secret");
        wait_until(30, "IPv6 works", || can_ping_v6(h1, "c1", "c2.plain", 4000));
        let outside = lab.outside();
        wait_until(30, "the routing mesh keeps the client's address", || {
            send_requests(&outside, "", &h1.addr.to_string(), 8080, 1).clients
                == set_of(outside.addr)
        });
        wait_until(30, "packets take the fast path", || is_fast(h1, &c1, &c2));
    };

    under_traffic(h1, h2, || switch_on(h1, ""));
    wait_until(30, "the hosts have closed the former ports", || {
        let sockets = "ss -Hlutn 'sport = :7789 or sport = :7946 or sport = :4500'";
        h1.ok(sockets).is_empty() && h2.ok(sockets).is_empty()
    });
    let clear = capture(h1, "", OUTSIDE_THE_TUNNEL);
    h2.ok(DROP_NEW_INPUT);
    check_traffic();
    h2.ok("docker exec -d c2 nc -ll -p 9000 -e head -c 3000000 /dev/zero");
    wait_until(30, "bulk TCP arrives", || {
        h1.ok("docker exec c1 sh -c 'nc -w 10 c2.plain 9000 | wc -c'") == "3000000"
    });

    assert_one_node_cannot_fill_the_managers_port(h1, h2);

    // A policy applies above the tunnel, and gossip announces a new container.
    run(
        h2,
        "guarded",
        "--network plain --label 'pontoon.allow.from=container c1'",
    );
    run(h1, "stranger", "--network plain");
    wait_for_large_ping(h1, "c1", "guarded");
    wait_for_large_ping(h1, "stranger", "c2");
    assert!(!can_ping_with_size(h1, "stranger", "guarded", 56));

    // Packets do not need the daemon, and its stand-in gossips in the tunnel.
    let process = tunnel_process(h2).unwrap();
    let pings = PingMonitor::start(h1, "c1", &c2);
    h2.stop_daemon().unwrap();
    wait_until(30, "the stand-in has joined", || {
        h1.ok("docker network inspect plain -f '{{range .Peers}}{{.Name}}{{end}}'")
            .contains('.')
    });
    h2.start_daemon().unwrap();
    assert_eq!(pings.lost(), Vec::<String>::new());
    assert_eq!(tunnel_process(h2).as_ref(), Some(&process));

    // Without the process, packets are dropped. A locked manager starts it from its files.
    h1.ok("docker swarm update --autolock");
    let key = h1.ok("docker swarm unlock-key -q");
    wait_until(30, "the manager's key is encrypted", || {
        let file = h1.dir().join("data/swarm/certificates/swarm-node.key");
        std::fs::read_to_string(file).unwrap().contains("ENCRYPTED")
    });
    h1.stop_daemon().unwrap();
    h1.ok(&format!("kill -9 {}", tunnel_process(h1).unwrap()));
    wait_until(30, "packets are dropped", || {
        !can_ping_without_daemon(h1, &c1, &c2)
    });
    h1.start_daemon().unwrap();
    assert_eq!(
        h1.ok("docker info -f '{{.Swarm.LocalNodeState}}'"),
        "locked"
    );
    wait_for_large_ping(h1, "c1", &c2);
    h1.ok(&format!("echo {key} | docker swarm unlock"));

    let moved = change_address(h2, 77);
    wait_until(60, "the manager knows the new address", || {
        let nodes = h1
            .sh("docker node inspect -f '{{.Status.State}} {{.Status.Addr}}' $(docker node ls -q)");
        nodes.stdout.contains(&format!("ready {moved}"))
            && h2.ok("docker info -f '{{.Swarm.NodeAddr}}'") == moved
    });
    check_traffic();
    assert_eq!(packets(&clear), Vec::<String>::new());

    h2.ok("nft delete table inet wall");
    under_traffic(h1, h2, || switch_off(h1, ""));
    check_traffic();
    wait_until(10, "packets travel outside the tunnel", || {
        !packets(&clear).is_empty()
    });
    assert_eq!(packets(&secret), Vec::<String>::new());
    assert_eq!(h1.ok("docker service ps -q web"), task);
    wait_until_tunnel_is_removed(h1);
    drop((clear, secret));
    lab.assert_clean();
}

#[lab::test(full)]
fn nodes_on_ipv6_catch_up_with_the_switch_reboot_without_managers_and_leave() {
    if skip_on_docker("Docker has no tunnel between all nodes") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = &lab.hosts();
    add_ipv6_addresses(&[h1, h2]);
    let addresses = |n| format!("--advertise-addr fd99::{n} --listen-addr [fd99::{n}]:2377");
    h1.ok(&format!("docker swarm init {}", addresses(1)));
    let token = h1.ok("docker swarm join-token -q worker");
    h2.ok(&format!(
        "docker swarm join --token {token} {} [fd99::1]:2377",
        addresses(2)
    ));
    run_overlay_pair(h1, h2);
    let mtu = || h2.ok("docker exec c2 cat /sys/class/net/eth0/mtu");

    switch_on(h1, "");
    wait_for_large_ping(h1, "c1", "c2");
    assert_eq!(mtu(), "1450");
    h2.stop_daemon().unwrap();
    switch_off(h1, "--force");
    h2.start_daemon().unwrap();
    wait_until_tunnel_is_removed(h2);
    wait_for_large_ping(h1, "c1", "c2");
    assert_eq!(mtu(), "1430");

    switch_on(h1, "");
    h1.stop_daemon().unwrap();
    h2.power_off().unwrap();
    h2.start_daemon().unwrap();
    assert_eq!(h2.ok("ss -Hlutn 'sport = :4789 or sport = :7946'"), "");
    wait_until(30, "the tunnel runs without a manager", || {
        tunnel_process(h2).is_some()
    });
    h1.start_daemon().unwrap();
    wait_until(60, "c2 starts", || h2.sh("docker start c2").status == 0);
    wait_for_large_ping(h1, "c1", "c2");

    let dir = h2.dir().display().to_string();
    h2.ok(&format!(
        "cd {dir} && mkdir left && cp data/swarm/directory.json left"
    ));
    h2.ok("docker swarm leave");
    wait_until_tunnel_is_removed(h2);
    assert!(!h2.dir().join("data/swarm").exists());

    // A daemon that is killed while it leaves may keep just this file.
    h2.stop_daemon().unwrap();
    h2.ok(&format!("mv {dir}/left {dir}/data/swarm"));
    h2.start_daemon().unwrap();
    wait_until_tunnel_is_removed(h2);
    assert!(!h2.dir().join("data/swarm/directory.json").exists());
    lab.assert_clean();
}

#[lab::test(full)]
fn a_worker_without_a_path_says_so_and_gets_no_task_that_needs_one() {
    if skip_on_docker("Docker has no tunnel between all nodes") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = &lab.hosts();
    let create = |options: &str| {
        h1.sh(&format!(
            "{CREATE_SERVICE} {options} --constraint node.role==worker busybox sleep 1d"
        ))
        .stderr
    };
    h1.ok("docker swarm init");
    switch_on(h1, "--tcp-port 443");
    assert!(create("-p 443:80").contains("in use by the swarm's tunnel"));
    h1.ok("nft 'add table inet wall; add chain inet wall input { type filter hook input priority 0; }; add rule inet wall input th dport { 443, 6783 } drop; add rule inet wall input tcp sport 443 drop'");
    let advice = "Open 6783/udp or 443/tcp";
    assert!(h2.sh(&join_command(h1)).stderr.contains(advice));
    wait_until(30, advice, || h1.ok("docker info 2>&1").contains(advice));
    create("--name web -p 8080:80");
    create("--name alone");
    wait_for_replicas(60, h1, "alone", "1/1");
    assert!(h1.ok("docker service ps --no-trunc web").contains(advice));
    assert!(
        h1.sh(&format!("{} node ls --all", binary().display()))
            .stderr
            .contains(advice)
    );
    assert_eq!(h2.ok("docker ps -qf name=web"), "");
    let moved = h1.sh(&format!(
        "{} swarm anywhere on --tcp-port 8080",
        binary().display()
    ));
    assert!(moved.stderr.contains("service web publishes"), "{moved:?}");
    h1.ok("nft delete table inet wall");
    wait_for_replicas(60, h1, "web", "1/1");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_worker_follows_an_older_backup_to_another_server_and_keeps_encrypting() {
    if skip_on_docker("Docker has no tunnel between all nodes") {
        return;
    }
    let lab = TestLab::new(&[3]);
    let [h1, h2, spare] = &lab.hosts();
    h1.ok("docker swarm init");
    h2.ok(&join_command(h1));
    h1.ok("docker network create -d overlay --attachable app");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --network app --constraint node.role==worker busybox sleep 1d"
    ));
    wait_for_replicas(60, h1, "web", "1/1");
    let task = h2.ok("docker ps -q");
    spare.stop_daemon().unwrap();
    h1.stop_daemon().unwrap();
    h1.ok(&format!(
        "cp -a {}/data/swarm {}/data/",
        h1.dir().display(),
        spare.dir().display()
    ));
    h1.start_daemon().unwrap();
    switch_on(h1, "");
    h1.power_off().unwrap();

    let clear = capture(
        h2,
        "",
        &format!(
            "-i eth0 'src host {} and udp and (port 4789 or port 7946)'",
            h2.addr
        ),
    );
    spare.start_daemon().unwrap();
    spare.ok(&format!(
        "docker swarm init --force-new-cluster --advertise-addr {}",
        spare.addr
    ));
    wait_until(30, "the worker takes the new address", || {
        h2.sh(&join_command(spare)).status == 0
    });
    wait_until(60, "the manager learns of the tunnel", || {
        let state = spare.ok(&format!("{} swarm anywhere", binary().display()));
        state.starts_with("on ")
    });
    run(spare, "client", "--network app");
    wait_for_large_ping(spare, "client", "tasks.web");
    assert_eq!(h2.ok("docker ps -q"), task);
    assert_eq!(packets(&clear), Vec::<String>::new());
    switch_off(spare, "");
    wait_until_tunnel_is_removed(h2);
}
