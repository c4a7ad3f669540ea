//! Kernel state that somebody else deletes is restored within a second.

use crate::common::container::{address, can_ping_without_daemon, pid};
use crate::common::dns_server::dig_short;
use crate::common::swarm::{overlay_namespace, overlay_pair};
use crate::common::{Shell as _, skip_on_docker, wait_until};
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
