//! Hosts lose contact with each other, and addresses move between hosts.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::common::background::{Background, PingMonitor};
use crate::common::container::{address, can_ping, can_ping_without_daemon, pid, resolve, run};
use crate::common::swarm::{create_overlay, node_states};
use crate::common::{Shell as _, TestLab, eventually_eq, is_docker, wait_until};

/// Cuts h3 off for this long, while containers start and stop on both sides. Afterwards both sides learn of all changes.
fn partition_and_heal(seconds: u64) {
    let mut lab = TestLab::swarm(&[2, 1]);
    let [h1, h2, h3] = lab.hosts();
    create_overlay(&h1);
    // With `ndots`, an unknown name is answered at once. A forwarded lookup would outlast the limit.
    let client = "--network att --dns-option ndots:0";
    run(&h1, "c1", client);
    run(&h2, "old", "--network att --ip 10.99.7.50");
    run(&h3, "c3", client);
    run(&h3, "goes", "--network att");
    wait_until(10, "names resolve", || {
        can_ping(&h3, "c3", "old") && can_ping(&h3, "c3", "c1") && can_ping(&h1, "c1", "goes")
    });
    let (p1, p3) = (pid(&h1, "c1"), pid(&h3, "c3"));
    let a3 = address(&h3, "c3", "att");
    lab.network().partition(&["h3"]).unwrap();
    let end = std::time::Instant::now() + Duration::from_secs(seconds);
    h2.ok("docker rm -f old");
    run(&h2, "new", "--network att --ip 10.99.7.60");
    run(&h1, "again", "--network att --ip 10.99.7.50");
    h3.ok("docker rm -f goes");
    assert!(
        !can_ping_without_daemon(&h3, &p3, "10.99.7.60") && !can_ping_without_daemon(&h1, &p1, &a3)
    );
    std::thread::sleep(end.saturating_duration_since(std::time::Instant::now()));
    lab.network().heal().unwrap();
    // 20.10 tries to reach lost members only every ten seconds, and exchanges full tables every thirty.
    let limit = if is_docker() { 60 } else { 2 };
    let new_containers_known = || {
        ["10.99.7.50", "10.99.7.60"]
            .iter()
            .all(|there| can_ping_without_daemon(&h3, &p3, there))
            && can_ping_without_daemon(&h1, &p1, &a3)
            && resolve(&h3, "c3", "new") == BTreeSet::from(["10.99.7.60".to_string()])
            && resolve(&h3, "c3", "again") == BTreeSet::from(["10.99.7.50".to_string()])
            && resolve(&h1, "c1", "c3") == BTreeSet::from([a3.clone()])
    };
    wait_until(
        limit,
        "both sides reach the new containers",
        new_containers_known,
    );
    wait_until(limit, "names of removed containers are gone", || {
        resolve(&h3, "c3", "old").is_empty() && resolve(&h1, "c1", "goes").is_empty()
    });
    eventually_eq(20, "Ready Ready Ready".to_string(), || node_states(&h1));
    lab.assert_clean();
}

#[lab::test(full, timed, other_paths, slow_links)]
fn short_partition_heals() {
    partition_and_heal(12);
}

#[lab::test(full, timed, slow_links)]
fn partition_heals_after_members_are_declared_dead() {
    partition_and_heal(30);
}

#[lab::test(full, alone, other_paths)]
fn address_moves_to_another_host_at_once() {
    let lab = TestLab::swarm(&[3]);
    let [h1, h2, h3] = lab.hosts();
    create_overlay(&h1);
    run(&h1, "c1", "--network att");
    run(&h2, "keeps", "--network att");
    run(&h3, "also", "--network att");
    let p1 = pid(&h1, "c1");
    let there = "10.99.7.50";
    for (old, new) in [(&h2, &h3), (&h3, &h2)] {
        run(old, "moves", &format!("--network att --ip {there}"));
        wait_until(10, "the address answers", || {
            can_ping_without_daemon(&h1, &p1, there)
        });
        let ping = PingMonitor::start(&h1, "c1", there);
        let seen = Background::start(old, "tcpdump --immediate-mode -l -nn -i eth0 udp port 4789");
        let frames = || {
            seen.output()
                .matches(&format!("> {there}: ICMP echo request"))
                .count()
        };
        wait_until(5, "frames arrive at the old host", || frames() > 2);
        old.ok("docker rm -f moves");
        run(new, "moves", &format!("--network att --ip {there}"));
        let before = ping.answers();
        wait_until(
            if is_docker() { 10 } else { 1 },
            "the new host answers",
            || ping.answers() > before,
        );
        let late = frames();
        wait_until(5, "more pings are answered", || {
            ping.answers() > before + 10
        });
        assert_eq!(frames(), late, "frames still reach {}", old.name);
        new.ok("docker rm -f moves");
    }
    lab.assert_clean();
}
