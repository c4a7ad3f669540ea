//! Containers on the default bridge get their addresses from a subnet that the host has leased.

use std::collections::BTreeSet;

use lab::Host;
use serde_json::{Value, json};

use crate::common::container::{
    address, address_v6, can_ping, can_ping_v6, can_ping_with_size, pid, run, unclaimed_datagrams,
};
use crate::common::etcd::Etcd;
use crate::common::flannel::{Agent, LEASES, PREFIX, configure, leases};
use crate::common::{
    Shell as _, TestLab, add_ipv6_addresses, eventually_eq, skip_on_docker, start_daemon,
    wait_until,
};

/// The walkthrough of flannel's users: three hosts, one of them behind a router.
#[lab::test(full)]
fn containers_reach_each_other_by_leased_addresses() {
    if skip_on_docker("Docker 20.10 has no --bridge-accept-fwmark") {
        return;
    }
    let lab = TestLab::without_daemons(&[2, 1]);
    let hosts: [Host; 3] = lab.hosts();
    let mut etcd = Etcd::start(&lab.outside());
    configure(
        &etcd,
        &json!({"Network": "10.5.0.0/16", "Backend": {"Type": "vxlan", "DirectRouting": true}}),
    );
    let mut agents: Vec<Agent> = std::thread::scope(|scope| {
        let server = &etcd;
        let start = |host| {
            scope.spawn(move || {
                Agent::start(
                    host,
                    server,
                    "--accept-fwmark=7 --ip-masq --subnet-lease-ttl=10",
                )
            })
        };
        let started: Vec<_> = hosts.iter().map(start).collect();
        started
            .into_iter()
            .map(|agent| agent.join().unwrap())
            .collect()
    });
    let keys: BTreeSet<String> = agents.iter().map(Agent::key).collect();
    assert_eq!(leases(&etcd), keys, "each host has a lease of its own");
    let lease: Value =
        serde_json::from_str(&etcd.ctl(&format!("get --print-value-only {}", agents[0].key())))
            .unwrap();
    assert_eq!(lease["PublicIP"], hosts[0].addr.to_string());
    assert_eq!(lease["BackendData"]["VNI"], 1);
    assert_eq!(agents[0].variable("FLANNEL_MTU"), "1450");

    std::thread::scope(|scope| {
        agents.iter().for_each(|agent| {
            drop(scope.spawn(move || agent.start_engine(&["--bridge-accept-fwmark=7"])))
        })
    });
    for from in &agents {
        for to in agents.iter().filter(|to| to.host.name != from.host.name) {
            // 1450 bytes with the headers of IP and ICMP.
            assert!(
                from.can_reach(to, 1422),
                "{} to {}",
                from.host.name,
                to.host.name
            );
        }
    }
    let routes = hosts[0].ok("ip route");
    assert_eq!(
        routes.matches("dev flannel.1 proto 112 onlink").count(),
        1,
        "{routes}"
    );

    // What others delete comes back.
    let [h1, h3] = [&agents[0], &agents[2]];
    h1.host.ok(
        "ip route del $(ip route | grep flannel.1) && ip neigh flush dev flannel.1 nud permanent",
    );
    wait_until(10, "routes are repaired", || h1.can_reach(h3, 56));

    // For agents of flannel that miss changes, a lease is written again after a while.
    let written = format!("get -w json {} | jq .kvs[0].version", agents[1].key());
    wait_until(15, "a lease is written again", || etcd.ctl(&written) == "2");

    // Everything works on without etcd, and the lease comes back if it was lost meanwhile.
    etcd.stop();
    assert!(h1.can_reach(h3, 56));
    etcd.start_again();
    let key = h1.key();
    etcd.ctl(&format!("del {key}"));
    wait_until(10, "a deleted lease is back", || {
        leases(&etcd).contains(&key)
    });
    wait_until(10, "its routes are back", || {
        h1.can_reach(h3, 56) && h3.can_reach(h1, 56)
    });

    // A stopped agent leaves the routes, and gets the same subnet again.
    agents[0].stop();
    assert!(agents[0].can_reach(&agents[2], 56));
    agents[0].start_again();
    assert_eq!(agents[0].key(), key);

    // The subnet of a dead host is free after its time.
    let dead = agents.pop().unwrap();
    let dead_key = dead.key();
    drop(dead);
    wait_until(30, "the lease of a dead host expires", || {
        !leases(&etcd).contains(&dead_key)
    });
    let routes = || hosts[0].ok("ip route | grep -c flannel.1 || true");
    eventually_eq(5, "0".to_owned(), routes);
    drop(agents);
    lab.assert_clean();
}

/// The engine knows nothing of flannel but its subnet and MTU. `h3` is a stranger on the same link.
#[lab::test(full)]
fn bip_and_mtu_let_the_cluster_in_and_strangers_not() {
    if skip_on_docker("Docker 20.10 lets strangers' packets in") {
        return;
    }
    let lab = TestLab::without_daemons(&[3]);
    let [h1, h2, stranger] = lab.hosts();
    let etcd = Etcd::start(&lab.outside());
    let set_backend = |backend| {
        let config = json!({"Network": "10.5.0.0/16", "Backend": {"Type": backend}});
        configure(&etcd, &config);
    };
    set_backend("udp");
    h1.ok("sysctl -w net.ipv4.ip_forward=0");
    let mut agents = [&h1, &h2].map(|host| Agent::start(host, &etcd, ""));
    assert_eq!(h1.ok("sysctl -n net.ipv4.ip_forward"), "0", "no router");
    std::thread::scope(|scope| {
        for agent in &agents {
            scope.spawn(|| agent.start_engine(&[]));
        }
    });
    let (container, inside) = (agents[0].container(), agents[0].container_address());
    let pings = |from: &Host| from.sh(&format!("ping -c1 -W1 {inside}")).status == 0;
    // Datagrams to a closed port also show what arrives without an answer.
    let send = |from: &Host| from.ok(&format!("bash -c 'echo >/dev/udp/{inside}/9'"));
    let (mut expected, arrived) = (0, || unclaimed_datagrams(&h1, &container));
    stranger.ok(&format!("ip route add {inside} via {}", h1.addr));
    for backend in ["udp", "vxlan", "host-gw"] {
        if backend != "udp" {
            set_backend(backend);
            for agent in &mut agents {
                agent.stop();
                agent.start_again();
            }
        }
        wait_until(10, backend, || {
            pings(&h2) && agents[0].can_reach(&agents[1], 1400)
        });
        assert!(agents[1].can_reach(&agents[0], 1400), "{backend}");
        send(&stranger);
        if backend == "vxlan" {
            // With an address of the cluster but past the tunnel, and with its own through the tunnel.
            let forged = agents[1].variable("FLANNEL_SUBNET").replace(".1/24", ".99");
            let mac = h1.ok("ip -br link show flannel.1 | awk '{print $3}'");
            let host = h1.addr;
            stranger.ok(&format!(
                "ip addr add {forged}/32 dev lo && ip route replace {inside} via {host} src {forged}"
            ));
            send(&stranger);
            stranger.ok(&format!(
                "ip link add vx up type vxlan id 1 remote {host} dstport 8472 && \
                 ip neigh add {inside} lladdr {mac} dev vx && ip route replace {inside} dev vx src {}",
                stranger.addr
            ));
            send(&stranger);
            stranger.ok(&format!(
                "ip addr del {forged}/32 dev lo && ip route replace {inside} via {host}"
            ));
        }
        send(&h2);
        expected += 1;
        eventually_eq(10, expected.to_string(), arrived);
    }

    // Other networks stay closed.
    h1.ok("docker network create other");
    run(&h1, "other", "--network other");
    let other = address(&h1, "other", "other");
    h2.ok(&format!("ip route add {other} via {}", h1.addr));
    assert_ne!(h2.sh(&format!("ping -c1 -W1 {other}")).status, 0);

    // The routes count without the agent, until they go.
    agents[0].stop();
    h1.restart_daemon().unwrap();
    assert!(pings(&h2) && !pings(&stranger));
    h1.ok(&format!("ip route flush via {}", h2.addr));
    wait_until(5, "a former host is a stranger", || !pings(&h2));
    drop(agents);
    lab.assert_clean();
}

/// The daemon does all of it itself: IPv4 and IPv6, a reserved subnet, a login, and a start while etcd is down.
#[lab::test(full)]
fn a_daemon_leases_the_subnet_of_its_default_bridge() {
    if skip_on_docker("dockerd has no --subnet-lease") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    add_ipv6_addresses(&[&h1, &h2]);
    let mut etcd = Etcd::start(&lab.outside());
    configure(
        &etcd,
        &json!({
            "Network": "10.5.0.0/16", "EnableIPv6": true, "IPv6Network": "fc00:5::/48", "Backend": {"Type": "vxlan"}
        }),
    );
    let reserved = "10.5.7.0-24&fc00:5:0:7::-64";
    let value = json!({"PublicIP": h1.addr});
    etcd.ctl(&format!("put '{LEASES}/{reserved}' '{value}'"));
    etcd.ctl("user add root:secret");
    etcd.ctl("auth enable");
    let flag = format!("--subnet-lease=etcd://{}:2379{PREFIX}", etcd.host.addr);
    for host in [&h1, &h2] {
        let file = host.dir().join("password").display().to_string();
        host.ok(&format!("umask 077; echo secret >{file}"));
        let file = format!("--subnet-lease-opt=kv.passwordfile={file}");
        let user = "--subnet-lease-opt=kv.username=root";
        start_daemon(host, &[&flag, user, &file]);
        host.import_busybox().unwrap();
        run(host, "c1", "");
    }
    let address_of = |host| {
        (
            address(host, "c1", "bridge"),
            address_v6(host, "c1", "bridge"),
        )
    };
    assert_eq!(address_of(&h1), ("10.5.7.2".into(), "fc00:5:0:7::2".into()));
    let (v4, v6) = address_of(&h2);
    wait_until(10, "the hosts route each other's subnets", || {
        can_ping(&h1, "c1", &v4) && can_ping(&h1, "c1", &v6)
    });
    // The headers of a tunnel over IPv6 are longer.
    assert!(can_ping_with_size(&h1, "c1", &v4, 1450 - 28));
    assert!(can_ping_v6(&h1, "c1", &v6, 1430 - 48));
    h1.ok("nft list ruleset | unshare --net nft -f -");
    etcd.stop();
    h1.restart_daemon().unwrap();
    assert!(can_ping_with_size(&h1, "c1", &v4, 56));
    let is_waiting = || {
        h1.ok("docker info -f '{{.Warnings}}'")
            .contains("--subnet-lease is waiting")
    };
    assert!(is_waiting());
    etcd.start_again();
    eventually_eq(20, false, is_waiting);
    let get = format!("--user root:secret get --print-value-only '{LEASES}/{reserved}'");
    let lease = || etcd.ctl(&get);
    wait_until(20, "the lease has the host's data", || {
        lease().contains("VtepMAC")
    });
    h1.ok("docker rm -f c1");
    h2.ok("docker rm -f c1");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_restart_moves_running_containers_into_a_new_subnet() {
    if skip_on_docker("dockerd has no --subnet-lease") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let etcd = Etcd::start(&lab.outside());
    let config = |network| json!({"Network": network, "Backend": {"Type": "vxlan"}});
    configure(&etcd, &config("10.5.0.0/16"));
    let flag = format!("--subnet-lease=etcd://{}:2379{PREFIX}", etcd.host.addr);
    for host in [&h1, &h2] {
        start_daemon(host, &[&flag]);
        host.import_busybox().unwrap();
        run(host, "c1", "-p 8080:80");
    }
    run(&h1, "linked", "--link c1:db");
    h1.ok("docker exec -d c1 httpd -f -h /etc");
    let process = pid(&h1, "c1");
    configure(&etcd, &config("10.6.0.0/16"));
    for host in [&h1, &h2] {
        host.restart_daemon().unwrap();
    }
    let moved = address(&h2, "c1", "bridge");
    assert!(moved.starts_with("10.6."), "{moved}");
    wait_until(10, "the hosts route the new subnets", || {
        can_ping(&h1, "c1", &moved)
    });
    assert_eq!(pid(&h1, "c1"), process);
    assert!(can_ping(&h1, "linked", "db"));
    h2.ok(&format!("curl -sf -m 5 http://{}:8080/hosts", h1.addr));
    assert!(!h1.ok("ip route").contains("10.5."));
    h1.ok("docker rm -f linked c1");
    h2.ok("docker rm -f c1");
    lab.assert_clean();
}
