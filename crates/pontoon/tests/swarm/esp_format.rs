//! `--esp-format=docker`. `make test-all PARTS=vm` also runs this on a kernel with ESP.

use std::time::{Duration, Instant};

use engine_types::pontoon::{EncryptedPath, Encryption};

use super::encryption_keys::{encryption, explain};
use crate::common::background::{Background, PingMonitor};
use crate::common::container::{address, can_ping, pid, run};
use crate::common::{Shell as _, TestLab, binary, skip_on_docker, start_daemon, wait_until};

/// Seconds to wait for anything: enough for an emulated machine.
const TIMEOUT: u64 = 90;
/// After a longer restart, gossip may take the node for failed, and the others stop sending to it.
const QUICK_RESTART: Duration = Duration::from_secs(3);

#[lab::test(full)]
fn a_node_changes_to_dockers_esp_format_and_back() {
    if skip_on_docker("Docker has only its own ESP format") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = &lab.hosts();
    h1.ok("docker swarm update --dispatcher-heartbeat 2s");
    h1.ok("docker network create -d overlay --opt encrypted --attachable secret");
    run(h1, "c1", "--network secret");
    run(h2, "c2", "--network secret");
    let (a1, a2) = (address(h1, "c1", "secret"), address(h2, "c2", "secret"));
    // A daemon that has just started reports no encryption until a manager has sent it the keys.
    let both = |holds: &dyn Fn(Encryption) -> bool| {
        explain(h1, "c1", &a2).encryption.is_some_and(holds)
            && explain(h2, "c2", &a1).encryption.is_some_and(holds)
    };
    let wait_for = |path: EncryptedPath| {
        wait_until(TIMEOUT, &format!("both nodes use {path:?}"), || {
            both(&|node| node.path == path) && can_ping(h1, "c1", &a2)
        });
    };
    wait_for(EncryptedPath::Udp);
    let capture = Background::start(h1, "tcpdump -l -n -A -i eth0 not tcp and not port 7946");
    wait_until(TIMEOUT, "tcpdump captures", || {
        capture.output().contains("listening")
    });
    // The payload is SECRSECR…
    let ping = format!(
        "nsenter -t {} -n ping -q -i 0.05 -p 53454352 {a1}",
        pid(h2, "c2")
    );
    let ping = Background::start(h2, &ping);

    h2.kill_daemon().unwrap();
    start_daemon(h2, &["--esp-format=docker"]);
    if netstate::has_esp() {
        wait_for(EncryptedPath::Kernel);
    } else {
        lab::skip_part("this kernel has no ESP: only ESP in user space was checked");
        wait_for(EncryptedPath::Esp);
    }

    // Neither a restart nor a new key costs a packet.
    let mut monitor = PingMonitor::start(h1, "c1", &a2);
    let key = encryption(h1, "c1", &a2).key;
    let killed = Instant::now();
    h2.kill_daemon().unwrap();
    start_daemon(h2, &["--esp-format=docker"]);
    if killed.elapsed() > QUICK_RESTART {
        lab::skip_part("the daemon starts too slowly here to lose no packet in a restart");
        let peers = "docker network inspect -f '{{len .Peers}}' secret";
        wait_until(TIMEOUT, "the nodes have found each other again", || {
            h2.ok(peers) == "2" && h1.ok(peers) == "2" && can_ping(h1, "c1", &a2)
        });
        monitor = PingMonitor::start(h1, "c1", &a2);
    }
    h1.ok(&format!("{} swarm rotate-keys", binary().display()));
    wait_until(TIMEOUT, "both nodes use a new key", || {
        both(&|node| node.key > key + 1)
    });
    assert_eq!(monitor.lost(), Vec::<String>::new());
    for node in [encryption(h1, "c1", &a2), encryption(h2, "c2", &a1)] {
        assert!(node.dropped.is_empty(), "{node:?}");
    }

    h2.kill_daemon().unwrap();
    start_daemon(h2, &[]);
    wait_for(EncryptedPath::Udp);
    let seen = capture.output();
    assert!(seen.contains(&format!("IP {} > {}: ESP(", h2.addr, h1.addr)));
    assert!(!seen.contains("SECRSECR"));
    wait_until(TIMEOUT, "the kernel's keys are gone", || {
        [h1, h2]
            .iter()
            .all(|host| host.ok("ip xfrm state").is_empty())
    });
    drop((ping, capture));
    lab.assert_clean();
}
