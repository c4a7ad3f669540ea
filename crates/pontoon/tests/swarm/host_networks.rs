//! The hosts' own networks under a swarm or a store.

use lab::Host;

use crate::common::background::Background;
use crate::common::container::{address, can_ping, resolve, run};
use crate::common::etcd::Etcd;
use crate::common::swarm::{create_overlay, swarm_init, swarm_join};
use crate::common::vpn::{count_leaks, start_vpn};
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, skip_on_docker, start_daemon, wait_until,
};

fn warnings(host: &Host) -> String {
    host.ok("docker info -f '{{.Warnings}}'")
}

/// Waits until `docker info` and `pontoon doctor` show the text.
fn wait_for_warning(host: &Host, text: &str) {
    wait_until(60, text, || warnings(host).contains(text));
    let doctor = format!("{} doctor", binary().display());
    wait_until(60, "doctor tells", || {
        host.sh(&doctor).stdout.contains(text)
    });
}

fn assert_subnet(host: &Host, network: &str, expected: &str) {
    let inspect = "docker network inspect -f '{{range .IPAM.Config}}{{.Subnet}}{{end}}'";
    eventually_eq(60, expected.to_owned(), || {
        host.ok(&format!("{inspect} {network}"))
    });
}

#[track_caller]
fn wait_for_pings(h1: &Host, h2: &Host) {
    wait_until(60, "c1 resolves c2", || !resolve(h1, "c1", "c2").is_empty());
    wait_until(60, "c2 resolves c1", || !resolve(h2, "c2", "c1").is_empty());
    wait_until(60, "the containers reach each other", || {
        can_ping(h1, "c1", "c2") && can_ping(h2, "c2", "c1")
    });
}

#[lab::test(full)]
fn gossip_starts_once_its_port_is_free() {
    if skip_on_docker("the test reads Pontoon's log") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = &lab.hosts();
    let other = Background::start(h2, "busybox httpd -f -p 7946");
    wait_until(60, "the port is taken", || {
        !h2.ok("ss -Hltn sport = 7946").is_empty()
    });
    swarm_init(h1);
    create_overlay(h1);
    swarm_join(h2, h1);
    run(h1, "c1", "--network att");
    run(h2, "c2", "--network att");
    wait_until(60, "the worker reports the port", || {
        let log = std::fs::read_to_string(h2.log()).unwrap();
        log.contains("cannot start gossip")
    });
    drop(other);
    wait_for_pings(h1, h2);
    lab.assert_clean();
}

#[lab::test(full)]
fn nodes_wait_for_their_vpn_and_send_nothing_beside_it() {
    if skip_on_docker("Docker's nodes send by any route") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = &lab.hosts();
    let vpns = [start_vpn(h1, h2, 1), start_vpn(h2, h1, 2)];
    let leaks = [h1, h2].map(count_leaks);
    // The manager is given the interface, and the worker finds it by the route.
    h1.ok("docker swarm init --advertise-addr vpn0");
    let token = h1.ok("docker swarm join-token -q worker");
    h2.ok(&format!(
        "docker swarm join --token {token} 198.19.78.1:2377"
    ));
    create_overlay(h1);
    run(h1, "c1", "--network att");
    run(h2, "c2", "--network att");
    wait_for_pings(h1, h2);
    let a1 = address(h1, "c1", "att");
    let a2 = address(h2, "c2", "att");

    // The address stays, and the routes go.
    h1.ok("ip link set vpn0 down");
    assert!(!can_ping(h1, "c1", &a2));
    assert_eq!(leaks[0](), "packets 0");

    drop(vpns);
    wait_for_warning(h1, "waits for its address 198.19.78.1");
    h2.restart_daemon().unwrap();
    assert!(!can_ping(h2, "c2", &a1));
    wait_for_warning(h2, "waits for its address 198.19.78.2");

    // The worker returns at another address, while the manager still has its former entries.
    wait_until(60, "the manager has given up the worker", || {
        resolve(h1, "c1", "c2").is_empty()
    });
    let vpns = [start_vpn(h1, h2, 1), start_vpn(h2, h1, 22)];
    wait_for_pings(h1, h2);
    let addresses = [h1, h2].map(|host| host.ok("docker info -f '{{.Swarm.NodeAddr}}'"));
    assert_eq!(addresses, ["198.19.78.1", "198.19.78.22"]);
    assert_eq!(leaks.map(|read| read()), ["packets 0"; 2]);
    assert!(!warnings(h1).contains("waits"));
    lab.assert_clean();
    drop(vpns);
}

#[lab::test(full)]
fn hosts_of_a_store_wait_for_their_vpn_and_avoid_their_own_networks() {
    if skip_on_docker("Docker does not start without the interface") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = &lab.hosts();
    let etcd = Etcd::start(&lab.outside());
    h1.ok("ip address add 10.0.0.2/24 dev eth0");
    h2.ok("ip address add 10.0.1.2/24 dev eth0");
    let store = format!("--cluster-store=etcd://{}:2379", etcd.host.addr);
    for host in [h1, h2] {
        start_daemon(host, &[&store, "--cluster-advertise=vpn0:2376"]);
        host.import_busybox().unwrap();
        wait_until(60, "the host waits", || warnings(host).contains("waiting"));
    }
    let vpn1 = start_vpn(h1, h2, 1);
    let vpn2 = start_vpn(h2, h1, 2);
    let leaks = count_leaks(h2);
    for host in [h1, h2] {
        wait_until(60, "the host is registered", || {
            !warnings(host).contains("waiting")
        });
    }
    h1.ok("docker network create -d overlay app");
    assert_subnet(h1, "app", "10.0.2.0/24");
    run(h1, "c1", "--network app");
    run(h2, "c2", "--network app");
    wait_for_pings(h1, h2);

    drop(vpn2);
    h2.restart_daemon().unwrap();
    assert!(!can_ping(h2, "c2", &address(h1, "c1", "app")));
    let vpn2 = start_vpn(h2, h1, 2);
    wait_for_pings(h1, h2);
    assert_eq!(leaks(), "packets 0");
    lab.assert_clean();
    drop((vpn1, vpn2, etcd));
}

#[lab::test(full)]
fn default_subnets_avoid_the_nodes_networks_and_later_overlaps_are_shown() {
    if skip_on_docker("Docker does not look at the nodes' networks") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = &lab.hosts();
    h1.ok("ip address add 10.0.0.2/24 dev eth0");
    swarm_init(h1);
    assert_subnet(h1, "ingress", "10.0.1.0/24");
    assert!(!warnings(h1).contains("overlaps"));

    h2.ok("ip address add 10.0.1.2/24 dev eth0 && ip route add 10.0.2.0/24 dev eth0");
    h2.ok("docker network create --subnet 10.0.3.0/24 local");
    swarm_join(h2, h1);
    wait_for_warning(h1, "network ingress overlaps 10.0.1.0/24 of node h2");
    wait_for_warning(h2, "network ingress overlaps 10.0.1.0/24 of this host");
    h1.ok("docker network create -d overlay att");
    assert_subnet(h1, "att", "10.0.4.0/24");

    // The node also reports a new host name.
    let daemon = h2.daemon_pid().unwrap();
    h2.ok(&format!("nsenter --uts --target {daemon} hostname renamed"));
    assert_eq!(h2.ok("docker info -f '{{.Name}}'"), "renamed");
    h2.ok("ip route add 10.0.4.0/25 dev eth0");
    wait_for_warning(h1, "network att overlaps 10.0.4.0/25 of node renamed");
    lab.assert_clean();
}

#[lab::test(full)]
fn worker_behind_nat_is_told_the_address_that_the_manager_sees() {
    if skip_on_docker("Docker says nothing") {
        return;
    }
    let lab = TestLab::new(&[1, 1]);
    let [h1, h2] = &lab.hosts();
    let public = "198.18.200.2";
    h1.ok(&format!(
        "nsenter --net={} nft 'add table ip home; \
         add chain ip home out {{ type nat hook postrouting priority 100; }}; \
         add rule ip home out ip saddr {} snat to {public}'",
        h1.netns().with_file_name("router").display(),
        h2.addr
    ));
    swarm_init(h1);
    let token = h1.ok("docker swarm join-token -q worker");
    let join = format!("docker swarm join --token {token} {}:2377", h1.addr);
    let remedy = format!("--advertise-addr {public}");
    let refused = h2.sh(&join).stderr;
    assert!(
        refused.contains("behind NAT") && refused.contains(&remedy),
        "{refused}"
    );
    assert_eq!(h1.ok("docker node ls -q | wc -l"), "1");

    swarm_join(h2, h1);
    wait_for_warning(h2, &format!("the managers see it at {public}"));
    h2.ok(&format!("docker swarm leave && {join} {remedy}"));
    assert!(!warnings(h2).contains("NAT"));
    lab.assert_clean();
}
