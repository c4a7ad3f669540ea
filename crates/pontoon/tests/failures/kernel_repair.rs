//! Kernel state that somebody else deletes is restored within a second.

use crate::common::container::{address, can_ping_without_daemon, pid};
use crate::common::dns_server::dig_short;
use crate::common::swarm::{CREATE_SERVICE, overlay_namespace, overlay_pair, wait_for_replicas};
use crate::common::{Shell as _, eventually_eq, skip_on_docker, wait_until};
use lab::Host;

/// Runs a line of shell in the namespace of the overlay network.
fn run_in_overlay(host: &Host, line: &str) {
    host.ok(&format!(
        "nsenter --net={} sh -euc '{line}'",
        overlay_namespace(host)
    ));
}

#[lab::test(quick, alone)]
fn deleted_kernel_state_is_restored() {
    if skip_on_docker("Docker does not restore kernel state") {
        return;
    }
    let (lab, h1, h2) = overlay_pair();
    let (p1, a2) = (pid(&h1, "c1"), address(&h2, "c2", "att"));
    let outside = lab.outside().addr.to_string();
    h1.ok("docker run -d --name web -p 8080:80 busybox httpd -f -p 80 -h /etc");
    let fetched = || {
        h2.sh(&format!("curl -s -m 0.2 http://{}:8080/passwd", h1.addr))
            .stdout
            .contains("root")
    };
    wait_until(5, "the published port answers", fetched);
    // The fast path answers pings while the bridge is still being repaired.
    let namespace = overlay_namespace(&h1);
    let ports = || {
        h1.sh(&format!(
            "nsenter --net={namespace} ip -o link show up master br0"
        ))
        .stdout
        .lines()
        .count()
    };
    let all_ports = ports();
    for damage in [
        "bridge fdb show dev vxlan0 | grep dst | while read mac dev name rest; do bridge fdb del $mac dev vxlan0; done",
        "ip neigh flush all nud permanent; ip neigh flush all",
        "ip link set vxlan0 down",
        "ip link del vxlan0",
        "ip link set br0 down",
        "ip link del br0",
        "for port in $(ip -o link show type veth | cut -d: -f2 | cut -d@ -f1); do ip link del $port; done",
    ] {
        run_in_overlay(&h1, damage);
        wait_until(1, damage, || ports() == all_ports);
        wait_until(1, damage, || can_ping_without_daemon(&h1, &p1, &a2));
    }
    for (damage, target) in [
        ("nft flush ruleset", &outside),
        ("ip link del docker_gwbridge", &outside),
        ("ip addr flush dev docker_gwbridge", &outside),
    ] {
        h1.ok(damage);
        wait_until(1, damage, || can_ping_without_daemon(&h1, &p1, target));
    }
    h1.ok("nft flush ruleset");
    wait_until(1, "the published port answers again", fetched);
    for damage in [
        "nft flush ruleset",
        "ip link del eth0",
        "ip addr flush dev eth0",
        "ip route del default",
        "ip link set eth0 down",
    ] {
        h1.ok(&format!("nsenter -t {p1} -n {damage}"));
        wait_until(1, damage, || {
            can_ping_without_daemon(&h1, &p1, &a2)
                && can_ping_without_daemon(&h1, &p1, &outside)
                && dig_short(&h1, &p1, "+time=1 c2") == a2
        });
    }
    // Links and tables of others are left alone.
    h1.ok("ip link add theirs type bridge && ip addr add 10.123.0.1/24 dev theirs && nft add table ip theirs");
    run_in_overlay(&h1, "ip link del vxlan0");
    wait_until(1, "the tunnel is restored", || {
        can_ping_without_daemon(&h1, &p1, &a2)
    });
    h1.ok("ip addr show theirs | grep -q 10.123.0.1 && nft list table ip theirs");
    lab.assert_clean();
}

/// For each kind of object: a command that lists them, and one that deletes a line of that list.
/// Left out are the lab's own link, `lo`, and the routes and addresses that IPv6 gives to any link.
const KINDS: [(&str, &str); 9] = [
    (
        "ip -4 route show table all | grep -v '198.18\\|dev lo\\|nexthop' | sed 's/ linkdown//; s/ nhid.*//'",
        "ip route del",
    ),
    (
        "ip -6 route | grep -v '^fe80\\|nexthop' | sed 's/ linkdown//; s/ nhid.*//'",
        "ip -6 route del",
    ),
    (
        "ip -o address show scope global | grep -v 198.18 | awk '{ print $4, \"dev\", $2 }'",
        "ip address del",
    ),
    ("ip rule | grep fwmark | cut -f2", "ip rule del"),
    ("ip nexthop | cut -d' ' -f1,2", "ip nexthop del"),
    (
        "ip neighbour show nud permanent | cut -d' ' -f1-3",
        "ip neighbour del",
    ),
    ("bridge fdb | grep dst | cut -d' ' -f1-5", "bridge fdb del"),
    ("nft list tables | grep pontoon", "nft delete"),
    (
        "ip -o link | grep 'alias pontoon' | cut -d' ' -f2 | sed 's/[@:].*//'",
        "ip link del",
    ),
];

#[lab::test(full)]
fn each_object_in_each_namespace_comes_back() {
    if skip_on_docker("Docker does not restore kernel state") {
        return;
    }
    let (lab, h1, _) = overlay_pair();
    h1.ok("docker network create --ipv6 --subnet fd61::/64 both");
    h1.ok("docker run -d --network both -p 8080:80 busybox httpd -f");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --mode global --network att -p 8081:80 busybox httpd -f"
    ));
    wait_for_replicas(30, &h1, "web", "2/2");
    let namespaces = h1.ok(&format!(
        "ls {} {}/exec/netns/*",
        h1.netns().display(),
        h1.dir().display()
    ));
    for (list, delete) in KINDS {
        let mut count = 0;
        for namespace in namespaces.lines() {
            let objects = || {
                h1.sh(&format!("nsenter --net={namespace} {list} | sort"))
                    .stdout
            };
            let before = objects();
            for object in before.lines() {
                println!("{namespace}: {delete} {object}");
                h1.ok(&format!("nsenter --net={namespace} {delete} {object}"));
                eventually_eq(5, before.clone(), objects);
                count += 1;
            }
        }
        assert!(count > 0, "nothing to delete with {delete}");
    }
    lab.assert_clean();
}
