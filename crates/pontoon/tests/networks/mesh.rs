//! Hosts that share networks without managers (`--mesh`).

use std::collections::BTreeSet;

use lab::Host;

use crate::common::background::{Background, whole_capture};
use crate::common::container::{address, can_ping, can_ping_with_size, resolve, run};
use crate::common::many_containers::{
    for_all, local_addresses, remove, start, start_and_remove_many,
};
use crate::common::mesh::{host_states, join_mesh, mesh, start_mesh};
use crate::common::swarm::{change_address, network_names};
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker, wait_until};

fn drop_packets_from(host: &Host, other: &Host) {
    host.ok(&format!(
        "nft 'add table ip cut; add chain ip cut in {{ type filter hook prerouting priority -400; }}; \
         add rule ip cut in ip saddr {} drop'",
        other.addr
    ));
}

#[lab::test(full, busy, slow_links)]
fn hosts_share_networks_without_managers() {
    if skip_on_docker("Docker has no mesh") {
        return;
    }
    let lab = mesh(&[2, 1]);
    let hosts: [Host; 3] = lab.hosts();
    let [h1, h2, h3] = &hosts;
    eventually_eq(15, "h1:own h2:direct h3:direct".into(), || host_states(h1));
    eventually_eq(15, "h1:direct h2:direct h3:own".into(), || host_states(h3));
    let capture = Background::start(h1, "tcpdump -l -nn -A -i eth0");
    wait_until(5, "tcpdump listens", || {
        capture.output().contains("listening")
    });

    let id = h2.ok("docker network create -d overlay --subnet 10.99.7.0/24 my-net");
    for host in &hosts {
        let shown = || {
            host.sh("docker network inspect -f '{{.Id}} {{.Scope}}' my-net")
                .stdout
        };
        eventually_eq(5, format!("{id} global\n"), shown);
    }
    let answer = "--network my-net --sysctl net.ipv4.icmp_echo_ignore_broadcasts=0";
    for (n, host) in (1..).zip(&hosts) {
        run(host, &format!("c{n}"), answer);
    }
    let addresses: Vec<String> = { (1..).zip(&hosts) }
        .map(|(n, host)| address(host, &format!("c{n}"), "my-net"))
        .collect();
    assert_eq!(addresses.iter().collect::<BTreeSet<_>>().len(), 3);
    for (n, host) in (1..).zip(&hosts) {
        for (m, there) in (1..).zip(&addresses) {
            eventually_eq(10, BTreeSet::from([there.clone()]), || {
                resolve(host, &format!("c{n}"), &format!("c{m}"))
            });
        }
    }
    for (n, host) in (1..).zip(&hosts) {
        let me = format!("c{n}");
        for (m, there) in (1..).zip(&addresses) {
            assert!(can_ping(host, &me, &format!("c{m}")), "{me} to c{m}");
            assert!(
                can_ping_with_size(host, &me, there, 1300),
                "{me} to {there}, 1300 bytes"
            );
        }
    }
    // All containers answer a multicast.
    let answers = h1.sh("docker exec c1 timeout 2 ping -c 1 224.0.0.1").stdout;
    let more = h1.sh("docker exec c1 timeout 3 ping -c 3 224.0.0.1").stdout + &answers;
    for there in &addresses[1..] {
        assert!(more.contains(&format!("from {there}")), "{there}: {more}");
    }
    // Nothing of that can be read on the wire, and nobody on the wire can send into the network.
    h3.ok("docker exec -d c3 nc -ll -p 77 -e cat");
    let send = format!(
        "docker exec c1 sh -c 'echo open-sesame | nc -w1 {} 77'",
        addresses[2]
    );
    eventually_eq(5, "open-sesame\n".to_owned(), || h1.sh(&send).stdout);
    let seen = whole_capture(&capture, h1, h3);
    assert!(seen.contains(".6783: UDP"), "{seen}");
    for secret in ["open-sesame", "10.99.7.", "VXLAN"] {
        assert!(!seen.contains(secret), "{secret} is on the wire");
    }
    drop(capture);

    let used = h2.sh("docker network rm my-net");
    assert!(
        used.stderr.contains("has active endpoints"),
        "{}",
        used.stderr
    );
    let swarm = h2.sh("docker swarm init");
    assert!(swarm.stderr.contains("--mesh"), "{}", swarm.stderr);
    // A restarted daemon finds its containers, and gives their addresses to nobody else.
    h1.restart_daemon().unwrap();
    let twice = h1.sh(&format!(
        "docker run --rm --network my-net --ip {} busybox true",
        addresses[0]
    ));
    assert_ne!(twice.status, 0);
    wait_until(10, "containers reach each other again", || {
        can_ping(h1, "c1", "c3")
    });
    // h1 has to ask the others for addresses.
    start_and_remove_many(&hosts, 200, "my-net");
    for (n, host) in (1..).zip(&hosts) {
        host.ok(&format!("docker rm -f c{n}"));
    }
    wait_until(10, "the network can be removed", || {
        h3.sh("docker network rm my-net").status == 0
    });
    for host in &hosts {
        wait_until(5, "the network is gone", || {
            !network_names(host).contains("my-net")
        });
    }
    lab.assert_clean();
}

#[lab::test(full, busy, slow_links)]
fn containers_that_start_at_once_get_the_last_addresses() {
    if skip_on_docker("Docker has no mesh") {
        return;
    }
    let lab = mesh(&[3]);
    let hosts: [Host; 3] = lab.hosts();
    let [h1, h2, _] = &hosts;
    eventually_eq(15, "h1:own h2:direct h3:direct".into(), || host_states(h1));
    eventually_eq(15, "h1:direct h2:own h3:direct".into(), || host_states(h2));
    h1.ok("docker network create -d overlay --subnet 10.99.7.0/27 my-net");
    wait_until(5, "h2 knows the network", || {
        network_names(h2).contains("my-net")
    });
    // The second time, h2 has to ask for every address.
    for host in [h1, h2] {
        for_all(29, |number| start(host, number, "my-net"));
        let addresses = BTreeSet::from_iter(local_addresses(host, "my-net"));
        assert_eq!(addresses.len(), 29, "{addresses:?}");
        let full = host.sh("docker run --rm --network my-net busybox true");
        assert!(full.stderr.contains("all are in use"), "{}", full.stderr);
        for_all(29, |number| remove(host, number));
    }
    h1.ok("docker network rm my-net");
    for host in &hosts {
        wait_until(5, "the network is gone", || {
            !network_names(host).contains("my-net")
        });
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn hosts_are_relayed_move_and_are_replaced() {
    if skip_on_docker("Docker has no mesh") {
        return;
    }
    let mut lab = TestLab::without_daemons(&[5]);
    let hosts: [Host; 5] = lab.hosts();
    let [h1, h2, h3, h4, h5] = &hosts;
    // h2 and h3 reach each other only through h1. h3 is behind a NAT, which changes its port and lets nobody in.
    drop_packets_from(h2, h3);
    drop_packets_from(h3, h2);
    h3.ok("nft 'add table ip nat_box; \
           add chain ip nat_box out { type nat hook postrouting priority 100; }; \
           add rule ip nat_box out oifname eth0 udp sport 6783 masquerade to :40000-50000; \
           add chain ip nat_box in { type filter hook input priority 0; }; \
           add rule ip nat_box in iifname eth0 ct state new drop'");
    start_mesh(&hosts[..4]);
    eventually_eq(20, "h1:direct h2:own h3:relayed h4:direct".into(), || {
        host_states(h2)
    });
    h1.ok("docker network create -d overlay --subnet 10.99.7.0/27 my-net");
    wait_until(5, "all hosts know the network", || {
        hosts[..4]
            .iter()
            .all(|host| network_names(host).contains("my-net"))
    });
    run(h2, "c2", "--network my-net");
    run(h3, "c3", "--network my-net");
    wait_until(10, "a relay passes packets on", || can_ping(h2, "c2", "c3"));

    // A host with another password is refused, and all logs say so.
    join_mesh(h5, h1, "wrong battery");
    for (host, text) in [(h5, "cannot join the mesh"), (h1, "refused a host")] {
        wait_until(10, "the log has the reason", || {
            let log = std::fs::read_to_string(host.log()).unwrap();
            { log.lines() }
                .any(|line| line.contains(text) && line.contains("another mesh password"))
        });
    }
    h5.stop_daemon().unwrap();

    // Both sides of a partition start containers, with different addresses.
    lab.network().partition(&["h3", "h4"]).unwrap();
    let before = address(h2, "c2", "my-net");
    std::thread::scope(|scope| {
        for host in &hosts[..4] {
            scope.spawn(move || {
                (0..3).for_each(|n| drop(run(host, &format!("p{n}"), "--network my-net")));
            });
        }
    });
    let addresses = |hosts: &[Host]| -> Vec<String> {
        let format = "docker ps -q | xargs docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}'";
        hosts
            .iter()
            .flat_map(|host| {
                host.ok(format)
                    .lines()
                    .map(str::to_owned)
                    .collect::<Vec<_>>()
            })
            .collect()
    };
    let all = addresses(&hosts[..4]);
    assert_eq!(all.len(), 14);
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 14, "{all:?}");
    lab.network().heal().unwrap();
    wait_until(30, "both sides reach each other again", || {
        can_ping(h1, "p0", &address(h4, "p0", "my-net")) && can_ping(h3, "c3", "c2")
    });

    // Another address of the host changes nothing for its containers.
    change_address(h2, 77);
    wait_until(20, "the moved host is reached", || {
        can_ping(h1, "p0", &before) && can_ping(h2, "c2", "c3")
    });

    // A host dies. The others get its addresses, until every one of the subnet is in use: 29, without the gateway.
    h4.power_off().unwrap();
    wait_until(30, "the dead host can be removed", || {
        h1.sh(&format!("{} mesh rm h4", binary().display())).status == 0
    });
    let start = "docker run -d --network my-net busybox sleep 3600";
    // h2 and h3 have eight containers.
    let running = h1.ok("docker ps -q | wc -l").parse::<usize>().unwrap();
    for count in running..29 - 8 {
        let what = format!("h1 gets an address for container {}", count + 1);
        wait_until(30, &what, || h1.sh(start).status == 0);
    }
    assert_ne!(h1.sh(start).status, 0);
    let all = addresses(&hosts[..3]);
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 29, "{all:?}");
    for host in &hosts[..3] {
        host.ok("docker ps -aq | xargs docker rm -f");
    }
    wait_until(10, "the network can be removed", || {
        h3.sh("docker network rm my-net").status == 0
    });
    lab.without(h4).without(h5).assert_clean();
}
