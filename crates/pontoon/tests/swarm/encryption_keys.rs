//! The keys of encrypted networks and of gossip are replaced while packets flow.

use engine_types::pontoon::{Encryption, Explanation};
use lab::Host;

use super::encrypted_networks::tunnel_process;
use crate::common::background::PingMonitor;
use crate::common::container::{address, can_ping, can_ping_without_daemon, pid, resolve, run};
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker, wait_until};

pub fn explain(host: &Host, from: &str, to: &str) -> Explanation {
    let pontoon = binary().display().to_string();
    let output = host.sh(&format!(
        "{pontoon} network explain --format json {from} {to}"
    ));
    serde_json::from_str(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}{}", output.stdout, output.stderr))
}

/// Asks a host how its encrypted packets get to another container's host.
pub fn encryption(host: &Host, from: &str, to: &str) -> Encryption {
    let explanation = explain(host, from, to);
    let missing = || panic!("{explanation:?}");
    explanation.encryption.clone().unwrap_or_else(missing)
}

#[lab::test(full)]
fn keys_are_replaced_without_losing_a_packet_and_nodes_that_slept_catch_up() {
    if skip_on_docker("it tests Pontoon's tunnel process") {
        return;
    }
    let lab = TestLab::swarm(&[3]);
    let [h1, h2, h3] = &lab.hosts();
    let rotate = format!("{} swarm rotate-keys", binary().display());
    // Three heartbeats lie between two rotations.
    h1.ok("docker swarm update --dispatcher-heartbeat 1s");
    h1.ok("docker network create -d overlay --opt encrypted --attachable secret");
    for (host, container) in [(h1, "c1"), (h2, "c2"), (h3, "c3")] {
        run(host, container, "--network secret");
    }
    let [a1, a2, a3] =
        [(h1, "c1"), (h2, "c2"), (h3, "c3")].map(|(host, c)| address(host, c, "secret"));
    wait_until(20, "all containers reach each other", || {
        can_ping(h1, "c1", &a2) && can_ping(h2, "c2", &a3) && can_ping(h3, "c3", &a1)
    });
    let before = encryption(h1, "c1", &a2);
    assert_eq!(before.endpoint, format!("{}:4500", h2.addr));
    assert!(
        before.sent_packets > 0 && before.received_packets > 0,
        "{before:?}"
    );
    // The second oldest of three keys is in use. Each rotation makes one, and another for gossip, which shares its numbers.
    let until_key = |number: u32| {
        eventually_eq(30, [before.key + number; 2], || {
            [encryption(h1, "c1", &a2).key, encryption(h2, "c2", &a1).key]
        });
    };

    // h3 sleeps through all rotations: its daemon and its process.
    let asleep = format!(
        "{} {}",
        h3.daemon_pid().unwrap(),
        tunnel_process(h3).unwrap()
    );
    h3.ok(&format!("kill -STOP {asleep}"));
    let monitors = [
        PingMonitor::start(h1, "c1", &a2),
        PingMonitor::start(h2, "c2", &a1),
    ];
    h1.ok(&rotate);
    until_key(5);
    for monitor in monitors {
        assert_eq!(monitor.lost(), Vec::<String>::new());
    }
    h3.ok(&format!("kill -CONT {asleep}"));
    wait_until(30, "h3 has the keys that it missed", || {
        can_ping(h1, "c1", &a3) && can_ping(h3, "c3", &a2)
    });
    // Names come by gossip, which has new keys, too.
    eventually_eq(20, [a1.clone()].into(), || resolve(h3, "c3", "c1"));

    // A node that is removed while its daemon is down does not hear of it: its containers go on with the old keys.
    let [in_c1, in_c3] = [pid(h1, "c1"), pid(h3, "c3")];
    h3.kill_daemon().unwrap();
    h3.ok(&format!("nsenter -t {in_c3} -n ping -c1 -W5 {a1}"));
    let monitor = PingMonitor::start(h1, "c1", &a2);
    h1.ok("docker node rm --force h3");
    until_key(11);
    assert!(!can_ping_without_daemon(h3, &in_c3, &a1));
    assert!(!can_ping_without_daemon(h1, &in_c1, &a3));
    assert_eq!(monitor.lost(), Vec::<String>::new());

    h1.ok("docker rm -f c1");
    h2.ok("docker rm -f c2");
    lab.without(h3).assert_clean();
}
