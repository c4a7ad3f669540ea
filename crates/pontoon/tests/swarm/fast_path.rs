//! Packets of overlay networks pass by bridge and VXLAN device.

use crate::common::container::{address, can_ping, pid, run};
use crate::common::{Shell as _, TestLab, skip_on_docker, start_daemon, wait_until};
use lab::Host;

const PONTOON: &str = env!("CARGO_BIN_EXE_pontoon");

/// Packets that the VXLAN devices of a host have sent and received.
fn through_devices(host: &Host) -> u64 {
    let spaces = host.dir().join("exec/netns/ov-*").display().to_string();
    let counters = host.ok(&format!(
        "for ns in {spaces}; do nsenter --net=$ns ip -s -j link show type vxlan; done \
         | jq -s '[.[][] | .stats64 | .rx.packets + .tx.packets] | add'"
    ));
    counters.parse().unwrap()
}

#[test]
fn fast_path_needs_no_daemon_and_says_why_it_is_not_used() {
    if skip_on_docker("Docker has no fast path") {
        return;
    }
    let lab = TestLab::swarm(&[1, 1]);
    let [h1, h2] = &lab.hosts();
    h1.ok("docker network create -d overlay --attachable plain");
    h1.ok("docker network create -d overlay --attachable --opt encrypted secret");
    run(h1, "c1", "--network plain");
    run(h2, "c2", "--network plain");
    h1.ok("docker network connect secret c1");
    h2.ok("docker network connect secret c2");
    let there = address(h2, "c2", "plain");
    wait_until(10, "c1 reaches c2", || can_ping(h1, "c1", &there));
    let ping = format!(
        "nsenter -n -t {} ping -q -c20 -i0.002 -W1 {there}",
        pid(h1, "c1")
    );
    // The kernel gets some packets in any case, and 40 without the fast path.
    let is_fast = || {
        let before = through_devices(h1);
        h1.ok(&ping);
        through_devices(h1) - before < 20
    };
    let why = |to: &str| {
        let steps = h1.ok(&format!("{PONTOON} network explain c1 {to}"));
        let line = steps.lines().find(|line| line.starts_with("path"));
        line.unwrap_or_default().to_owned()
    };
    assert!(is_fast());
    let text = why(&there);
    assert!(text.contains("packets take the fast path"), "{text}");
    let secret = address(h2, "c2", "secret");
    wait_until(10, "c1 reaches c2", || can_ping(h1, "c1", &secret));
    let text = why(&secret);
    assert!(text.contains("the network is encrypted"), "{text}");

    let limit = "INPUT -p udp --dport 4789 -m limit --limit 5000/s -j ACCEPT";
    h1.ok(&format!("iptables-nft -A {limit}"));
    wait_until(3, "a limit sees all packets", || !is_fast());
    let text = why(&there);
    assert!(text.contains("rule: ip filter INPUT handle"), "{text}");
    h1.ok(&format!("iptables-nft -D {limit}"));
    wait_until(3, "there is no limit any more", is_fast);

    let rule = "OUTPUT -p udp -j MARK --set-mark 1";
    h1.ok(&format!("iptables -t mangle -A {rule}"));
    wait_until(3, "a firewall rule applies", || !is_fast());
    wait_until(3, "the reason is known", || {
        why(&there).contains("change its packets")
    });
    h1.ok(&format!("iptables -t mangle -D {rule}"));

    h1.kill_daemon().unwrap();
    wait_until(3, "there is no rule any more", is_fast);
    // The counters include the time without a daemon.
    start_daemon(h1, &["--metrics-addr=127.0.0.1:9323"]);
    let series = r#"pontoon_fast_path_transmit_packets_total{network="plain"}"#;
    let sent = h1.ok(&format!(
        "curl -sf http://127.0.0.1:9323/metrics | grep -F '{series}' | cut -d' ' -f2"
    ));
    assert!(sent.parse::<u64>().unwrap() >= 20, "{sent}");

    h1.kill_daemon().unwrap();
    start_daemon(h1, &["--fast-path=off"]);
    wait_until(10, "the fast path ends", || !is_fast());
    let text = why(&there);
    assert!(text.contains("--fast-path=off"), "{text}");
    lab.assert_clean();
}
