//! Path MTU discovery between nodes, which Docker does not have: large packets are not lost where the underlay's MTU is small.

use crate::common::container::{address, address_v6, pid, run};
use crate::common::swarm::{CREATE_SERVICE, wait_for_replicas};
use crate::common::timers::measure_paths_often;
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, start_daemon, wait_until};
use lab::Host;

/// Length of the headers of an echo request, for IPv4 and IPv6.
const HEADERS: [u32; 2] = [28, 48];
/// Length of the tunnel's headers.
const OVERHEAD: u32 = 50;

/// Sends a ping in a packet of this size that must not be fragmented. Returns `answered`, `lost`, or the MTU that was reported.
fn echo(from: &Host, pid: &str, to: &str, size: u32) -> String {
    let data = size - HEADERS[usize::from(to.contains(':'))];
    let output = from.sh(&format!(
        "nsenter -t {pid} -n ping -c 1 -W 1 -M do -s {data} {to} 2>&1"
    ));
    let text = output.stdout;
    match text.contains(" 0% packet loss") {
        true => "answered".into(),
        false => text
            .split_once("mtu")
            .map(|(_, rest)| rest.trim_matches(|c: char| !c.is_ascii_digit()))
            .map_or("lost".into(), |rest| {
                rest.chars().take_while(char::is_ascii_digit).collect()
            }),
    }
}

#[lab::test(full, other_paths)]
fn large_packets_between_containers_are_not_lost() {
    if skip_on_docker("Docker does not probe the path MTU") {
        return;
    }
    measure_paths_often();
    let mut lab = TestLab::swarm(&[2, 1]);
    let [h1, h2, h3] = lab.hosts();
    h1.ok("docker network create -d overlay --attachable --ipv6 wide");
    h1.ok("docker network create -d overlay --attachable --opt com.docker.network.driver.mtu=1300 low");
    for (host, name) in [(&h1, "c1"), (&h2, "c2"), (&h3, "c3")] {
        run(host, name, "--network wide");
        run(host, &format!("l{name}"), "--network low");
    }
    let (p1, p3) = (pid(&h1, "c1"), pid(&h3, "c3"));
    let (a1, a2) = (address(&h1, "c1", "wide"), address(&h2, "c2", "wide"));
    let (six1, six3) = (address_v6(&h1, "c1", "wide"), address_v6(&h3, "c3", "wide"));
    let (a3, low3) = (address(&h3, "c3", "wide"), address(&h3, "lc3", "low"));
    let full = 1500 - OVERHEAD;
    wait_until(10, "packets of full size pass", || {
        echo(&h1, &p1, &a3, full) == "answered" && echo(&h3, &p3, &a1, full) == "answered"
    });
    h3.ok("docker exec -d c3 nc -ll -p 80 -e sh -c 'cat >/tmp/got'");
    wait_until(5, "the server listens", || {
        h1.sh(&format!(
            "docker exec c1 sh -c 'nc -w 1 {a3} 80 </dev/null'"
        ))
        .status
            == 0
    });
    // Checks all directions once the path's MTU is known. If routers report it (`reported`), not even the first packet is lost.
    let assert_path_mtu = |path: u32, reported: bool| {
        let inside = path - OVERHEAD;
        let all = [
            (&h1, &p1, &a3),
            (&h3, &p3, &a1),
            (&h1, &p1, &six3),
            (&h3, &p3, &six1),
        ];
        for (host, pid, to) in &all {
            let expected = match path {
                1500 => "answered".to_owned(),
                _ => inside.to_string(),
            };
            wait_until(60, "senders are told the path's MTU", || {
                let now = echo(host, pid, to, full);
                assert!(now != "lost" || !reported, "lost without an error");
                now == expected
            });
        }
        for (host, pid, to) in all {
            assert_eq!(echo(host, pid, to, inside), "answered");
            // Packets that may be fragmented pass, and so do their answers.
            let ping = format!("nsenter -t {pid} -n ping -c 1 -W 1 -s 3000 {to}");
            assert_eq!(host.sh(&ping).status, 0);
        }
        let send = format!("head -c 3000000 /dev/zero | nc -w 5 {a3} 80");
        h1.ok(&format!("docker exec c1 sh -c '{send}'"));
        eventually_eq(5, "3000000".to_string(), || {
            h3.ok("docker exec c3 sh -c 'wc -c </tmp/got'")
        });
        h3.ok("docker exec c3 rm /tmp/got");
        // Other nodes, and a network with a smaller MTU, are not affected.
        assert_eq!(echo(&h1, &p1, &a2, full), "answered");
        assert_eq!(echo(&h1, &pid(&h1, "lc1"), &low3, 1250), "answered");
    };
    let began = h1.ok("date +%s");
    let events = || {
        h1.ok(&format!(
            "docker events --since {began} --until $(($(date +%s) + 1)) -f event=path_mtu --format '{{{{.Actor.Attributes.name}}}} {{{{.Actor.Attributes.path_mtu}}}} {{{{.Actor.Attributes.node}}}}'"
        ))
    };
    let reported = |what: &str| events().lines().any(|line| line == what);
    // First a router that reports its MTU, then a link that silently drops large packets.
    lab.network().narrow(1400).unwrap();
    assert_path_mtu(1400, true);
    // The kernel may learn it from other packets, before the daemon's next measurement.
    let node = h3.addr;
    wait_until(20, "the daemon has measured the path", || {
        reported(&format!("wide 1400 {node}"))
    });
    lab.network().heal().unwrap();
    assert_path_mtu(1500, true);
    lab.network().swallow("h3", 1361).unwrap();
    assert_path_mtu(1361, false);
    wait_until(5, "the events show both changes", || {
        reported(&format!("wide 1361 {node}")) && reported(&format!("wide 1500 {node}"))
    });
    assert!(!events().contains("low 1"), "{}", events());
    // The kernel remembers the MTU while the daemon is down.
    h1.kill_daemon().unwrap();
    assert_eq!(echo(&h1, &p1, &a3, full), "1311");
    start_daemon(&h1, &[]);
    lab.network().heal().unwrap();
    assert_path_mtu(1500, true);
    lab.assert_clean();
}

#[lab::test(full, other_paths)]
fn senders_on_encrypted_networks_learn_the_path_mtu() {
    if skip_on_docker("Docker does not probe the path MTU") {
        return;
    }
    measure_paths_often();
    let mut lab = TestLab::swarm(&[1, 1]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker network create -d overlay --attachable --opt encrypted secret");
    for host in [&h1, &h2] {
        run(host, "app", "--network secret");
        // Many firewalls drop fragments.
        host.ok("nft 'add table ip wall; add chain ip wall in { type filter hook prerouting priority -450; }; \
                 add rule ip wall in ip protocol udp ip frag-off & 0x3fff != 0 drop'");
    }
    let assert_mtu = |inside: u32| {
        let ways = [(&h1, &h2), (&h2, &h1)];
        let ways = ways.map(|(from, to)| (from, pid(from, "app"), address(to, "app", "secret")));
        for (size, expected) in [
            (inside + 1, inside.to_string()),
            (inside, "answered".into()),
        ] {
            for (from, pid, to) in &ways {
                eventually_eq(60, expected.clone(), || echo(from, pid, to, size));
            }
        }
    };
    assert_mtu(1408);
    lab.network().narrow(1400).unwrap();
    assert_mtu(1308);
    lab.network().heal().unwrap();
    assert_mtu(1408);
    lab.assert_clean();
}

/// The paths from the client to the node and from the node to the task have a small MTU.
#[lab::test(full, other_paths)]
fn large_packets_through_the_routing_mesh_are_not_lost() {
    if skip_on_docker("Docker does not probe the path MTU") {
        return;
    }
    let mut lab = TestLab::swarm(&[2, 1]);
    let (hosts, client) = (lab.all_hosts(), lab.outside());
    const BYTES: usize = 3_000_000;
    let there_and_back = format!("head -c {BYTES} | wc -c; head -c {BYTES} /dev/zero");
    hosts[0].ok(&format!(
        "{CREATE_SERVICE} --name bulk -p 8080:80 --constraint node.hostname==h3 \
         busybox nc -ll -p 80 -e sh -c \"{there_and_back}\""
    ));
    wait_for_replicas(20, &hosts[0], "bulk", "1/1");
    let bytes_received = |at: &Host| {
        let send = format!(
            "head -c {BYTES} /dev/zero | timeout 20 busybox nc -w 5 {} 8080",
            at.addr
        );
        client.sh(&format!("{send} | wc -c")).stdout
    };
    let all = format!("{}", BYTES + BYTES.to_string().len() + 1);
    let assert_complete_through_all_nodes = || {
        for host in &hosts {
            assert_eq!(bytes_received(host).trim(), all, "through {}", host.name);
        }
    };
    for host in &hosts {
        wait_until(10, "the node's published port reaches the task", || {
            bytes_received(host).trim() == all
        });
    }
    assert_complete_through_all_nodes();
    lab.network().narrow(1400).unwrap();
    assert_complete_through_all_nodes();
    lab.network().narrow(1300).unwrap();
    assert_complete_through_all_nodes();
    lab.assert_clean();
}
