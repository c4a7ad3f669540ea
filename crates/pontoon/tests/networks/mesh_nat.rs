//! Hosts of a mesh behind routers that translate their addresses.

use lab::Host;

use crate::common::container::{can_ping, run};
use crate::common::mesh::{host_states, start_mesh};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, wait_until};

/// Puts a host behind another one, which translates its address and ports, and lets nobody in.
fn put_behind(host: &Host, router: &Host) {
    router.ok(&format!(
        "set -e; ip link add lan type veth peer name wan netns {}; ip addr add 192.168.0.1/24 dev lan; ip link set lan up; \
         echo 1 >/proc/sys/net/ipv4/ip_forward; \
         nft 'add table ip nat_box; \
              add chain ip nat_box in {{ type filter hook input priority 0; }}; \
              add rule ip nat_box in iifname eth0 ct state new drop; \
              add chain ip nat_box out {{ type nat hook postrouting priority 100; }}'",
        host.netns().display()
    ));
    // Each of them has the address that homes like most.
    host.ok(
        "set -e; ip link set eth0 down; ip addr add 192.168.0.2/24 dev wan; ip link set wan up; \
         ip route add default via 192.168.0.1",
    );
    translate(router, "");
}

/// Without options, a host's port is translated to the same one for all receivers.
fn translate(router: &Host, options: &str) {
    router.ok(&format!(
        "nft 'flush chain ip nat_box out; \
              add rule ip nat_box out oifname eth0 meta l4proto {{ tcp, udp }} masquerade to :40000-50000 {options}; \
              add rule ip nat_box out oifname eth0 masquerade' && \
         conntrack -F"
    ));
}

#[test]
fn hosts_behind_different_routers_reach_each_other() {
    if skip_on_docker("Docker has no mesh") {
        return;
    }
    let lab = TestLab::without_daemons(&[5]);
    let hosts: [Host; 5] = lab.hosts();
    let [_, h2, h3, router2, router3] = &hosts;
    put_behind(h2, router2);
    put_behind(h3, router3);
    start_mesh(&hosts[..3]);
    // They know only h1. Both routers let answers in, so packets that the hosts send each other at the same time open the way.
    eventually_eq(20, "h1:direct h2:own h3:direct".into(), || host_states(h2));
    h2.ok("docker network create -d overlay my-net");
    run(h2, "c2", "--network my-net");
    wait_until(5, "h3 knows the network", || {
        h3.sh("docker network inspect my-net").status == 0
    });
    run(h3, "c3", "--network my-net");
    wait_until(10, "the containers reach each other", || {
        can_ping(h2, "c2", "c3")
    });

    // Now one of them shows each receiver another port, which nobody else can know: h1 has to pass packets on.
    translate(router2, "random");
    eventually_eq(30, "h1:direct h2:own h3:relayed".into(), || host_states(h2));
    wait_until(10, "h1 passes packets on", || can_ping(h3, "c3", "c2"));
    lab.assert_clean();
}
