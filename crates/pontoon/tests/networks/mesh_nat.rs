//! Hosts of a mesh behind routers that translate their addresses.

use lab::{Host, Router};

use crate::common::container::{can_ping, run};
use crate::common::mesh::{host_states, mesh_hosts, start_mesh};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, wait_until};

#[lab::test(full)]
fn hosts_behind_different_routers_reach_each_other() {
    if skip_on_docker("Docker has no mesh") {
        return;
    }
    let mut lab = TestLab::without_daemons(&[3]);
    for host in ["h2", "h3"] {
        lab.network()
            .put_behind(Router::PortChanging, &[host])
            .unwrap();
    }
    let hosts: [Host; 3] = lab.hosts();
    let [_, h2, h3] = &hosts;
    start_mesh(&hosts);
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
    let router = lab.network().router_of("h2").unwrap();
    router.ok("nft insert rule inet router out oifname wan masquerade random && conntrack -F");
    eventually_eq(30, "h1:direct h2:own h3:relayed".into(), || host_states(h2));
    wait_until(10, "h1 passes packets on", || can_ping(h3, "c3", "c2"));
    lab.assert_clean();
}

#[lab::test(full)]
fn a_host_without_udp_is_reached_over_tcp_also_while_the_relays_daemon_is_away() {
    if skip_on_docker("Docker has no mesh") {
        return;
    }
    let mut lab = TestLab::without_daemons(&[3]);
    lab.network()
        .put_behind(Router::UdpBlocked, &["h2"])
        .unwrap();
    lab.network()
        .put_behind(Router::Symmetric, &["h3"])
        .unwrap();
    let hosts @ [h1, h2, h3] = &lab.hosts();
    start_mesh(hosts);
    eventually_eq(30, "h1:direct h2:own h3:relayed".into(), || host_states(h2));
    assert_eq!(
        mesh_hosts(h2)[0]["Endpoint"],
        format!("{}:6783/tcp", h1.addr)
    );
    let ping = format!(
        "ping -c 3 -i 0.2 -w 10 -s 4000 {}",
        mesh_hosts(h2)[1]["Address"]
    );
    h3.ok(&ping);
    h1.stop_daemon().unwrap();
    h3.ok(&ping);
    assert!(h1.ok("ss -Htnp 'sport = :6783'").contains("pontoon-tunnel"));
    h1.start_daemon().unwrap();
    lab.assert_clean();
}
