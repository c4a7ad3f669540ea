//! Packets of overlay networks pass by bridge and VXLAN device.

use std::collections::BTreeSet;
use std::io::IoSlice;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use super::encryption_failures::{capture, packets};
use crate::common::background::Background;
use crate::common::container::{address, address_v6, can_ping, pid, run};
use crate::common::{Shell as _, TestLab, skip_on_docker, start_daemon, wait_until};
use lab::Host;
use socket2::{MsgHdr, SockRef};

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

/// Pings an address from a container. The kernel gets some packets in any case, and 40 without the fast path.
pub fn is_fast(host: &Host, pid: &str, to: &str) -> bool {
    let before = through_devices(host);
    host.ok(&format!(
        "nsenter -n -t {pid} ping -q -c20 -i0.002 -W1 {to}"
    ));
    through_devices(host) - before < 20
}

/// The step `path` of a diagnosis.
fn why(host: &Host, to: &str) -> String {
    let steps = host.ok(&format!("{PONTOON} network explain c1 {to}"));
    let line = steps.lines().find(|line| line.starts_with("path"));
    line.unwrap_or_default().to_owned()
}

#[lab::test(full)]
fn fast_path_needs_no_daemon_and_says_why_it_is_not_used() {
    if skip_on_docker("Docker has no fast path") {
        return;
    }
    let lab = TestLab::swarm(&[1, 1]);
    let [h1, h2] = &lab.hosts();
    h1.ok("docker network create -d overlay --attachable plain");
    run(h1, "c1", "--network plain");
    run(h2, "c2", "--network plain");
    let there = address(h2, "c2", "plain");
    wait_until(10, "c1 reaches c2", || can_ping(h1, "c1", &there));
    let c1 = pid(h1, "c1");
    let is_fast = || is_fast(h1, &c1, &there);
    let why = |to: &str| why(h1, to);
    assert!(is_fast());
    let text = why(&there);
    assert!(text.contains("packets take the fast path"), "{text}");

    // Fragments stay in order only if all take one path. Each request and reply has three.
    let before = through_devices(h1);
    h1.ok(&format!(
        "nsenter -n -t {c1} ping -q -c20 -i0.002 -w60 -s3000 {there}"
    ));
    let fragments = through_devices(h1) - before;
    assert!(fragments >= 120, "the kernel got {fragments} fragments");

    let limit = "INPUT -p udp --dport 4789 -m limit --limit 5000/s -j ACCEPT";
    h1.ok(&format!("iptables-nft -A {limit}"));
    wait_until(15, "a limit sees all packets", || !is_fast());
    let text = why(&there);
    assert!(text.contains("rule: ip filter INPUT handle"), "{text}");
    h1.ok(&format!("iptables-nft -D {limit}"));
    wait_until(15, "there is no limit any more", is_fast);

    let rule = "OUTPUT -p udp -j MARK --set-mark 1";
    h1.ok(&format!("iptables -t mangle -A {rule}"));
    wait_until(10, "a firewall rule applies", || !is_fast());
    wait_until(10, "the reason is known", || {
        why(&there).contains("change its packets")
    });
    h1.ok(&format!("iptables -t mangle -D {rule}"));

    h1.kill_daemon().unwrap();
    wait_until(10, "there is no rule any more", is_fast);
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

/// Sends batches of datagrams with `UDP_SEGMENT`, as QUIC does, and waits for each batch.
fn exchange_batches(from: &Host, to: &Host, address: &str) {
    let bind = |host: &Host, address: &str| {
        let netns = format!("/proc/{}/ns/net", pid(host, "c1"));
        let socket = netstate::run_in_netns(netns.as_ref(), || UdpSocket::bind((address, 0)));
        socket.unwrap().unwrap()
    };
    let receiver = bind(to, address);
    receiver
        .set_read_timeout(Some(Duration::from_secs(20)))
        .unwrap();
    let sender = bind(
        from,
        if address.contains(':') {
            "::"
        } else {
            "0.0.0.0"
        },
    );
    sender.connect(receiver.local_addr().unwrap()).unwrap();
    // A `cmsghdr`: its length, `SOL_UDP`, `UDP_SEGMENT`, and the size of each datagram.
    let control = [
        &18usize.to_ne_bytes()[..],
        &17i32.to_ne_bytes(),
        &103i32.to_ne_bytes(),
        &1000u16.to_ne_bytes(),
    ]
    .concat();
    for round in 0..100 {
        let batch: Vec<u8> = (0..20_500u32).map(|at| (round + at / 100) as u8).collect();
        let parts = [IoSlice::new(&batch)];
        let message = MsgHdr::new().with_buffers(&parts).with_control(&control);
        SockRef::from(&sender).sendmsg(&message, 0).unwrap();
        let mut missing: BTreeSet<&[u8]> = batch.chunks(1000).collect();
        while !missing.is_empty() {
            let mut datagram = [0; 2000];
            let len = receiver.recv(&mut datagram).unwrap();
            assert!(missing.remove(&datagram[..len]), "{address}, round {round}");
        }
    }
}

#[lab::test(full, other_paths)]
fn batches_of_datagrams_arrive_whole() {
    if skip_on_docker("Docker has no fast path") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = &lab.hosts();
    for (network, options) in [("plain", ""), ("secret", "--opt encrypted")] {
        h1.ok(&format!(
            "docker network create -d overlay --attachable --ipv6 {options} {network}"
        ));
        for host in [h1, h2] {
            run(host, "c1", &format!("--network {network}"));
        }
        for to in [address(h2, "c1", network), address_v6(h2, "c1", network)] {
            wait_until(20, "they reach each other", || can_ping(h1, "c1", &to));
            exchange_batches(h1, h2, &to);
        }
        for host in [h1, h2] {
            host.ok("docker rm -f c1");
        }
    }
    lab.assert_clean();
}

/// Also runs with TUN devices as before Linux 6.17, where other programs of ours see the same packets.
#[lab::test(full, other_paths)]
fn encrypted_networks_take_the_fast_path_up_to_the_tunnel() {
    if skip_on_docker("Docker has no fast path") {
        return;
    }
    let lab = TestLab::swarm(&[1, 1]);
    let [h1, h2] = &lab.hosts();
    for host in [h1, h2] {
        host.kill_daemon().unwrap();
        start_daemon(host, &["--fast-path=on"]);
    }
    // With a plain network, the NIC has programs too.
    h1.ok("docker network create -d overlay --attachable plain");
    h1.ok("docker network create -d overlay --attachable --opt encrypted secret");
    for host in [h1, h2] {
        run(host, "c1", "--network plain");
        host.ok("docker network connect secret c1");
    }
    let [first, second] = [h1, h2].map(|host| address(host, "c1", "secret"));
    wait_until(20, "they reach each other", || can_ping(h1, "c1", &second));
    let in_the_clear = capture(h2, "", "-i eth0 udp port 4789");
    let inside = |host: &Host| format!("nsenter -n -t {}", pid(host, "c1"));
    let sends_fast = |from: &Host, to: &Host, address: &str| {
        let server = format!("{} iperf3 --server --one-off --forceflush", inside(to));
        let server = Background::start(to, &server);
        wait_until(5, "iperf3 listens", || {
            server.output().contains("listening")
        });
        let (before, began) = (through_devices(h1) + through_devices(h2), Instant::now());
        // In writes that need segmentation offload, 2,000 of them.
        from.ok(&format!(
            "{} iperf3 -c {address} -n 20M -l 10K -b 200M",
            inside(from)
        ));
        let slow = through_devices(h1) + through_devices(h2) - before;
        // The kernel gets some ten a second of each flow, which both devices count.
        assert!(
            slow < 100 * (2 + began.elapsed().as_secs()),
            "{slow} packets"
        );
    };
    sends_fast(h1, h2, &second);
    sends_fast(h2, h1, &first);
    let text = why(h1, &second);
    assert!(text.contains("packets take the fast path"), "{text}");

    // A limit for plain VXLAN packets has nothing to do with these.
    h1.ok("iptables-nft -A INPUT -p udp --dport 4789 -m limit --limit 5000/s -j ACCEPT");
    let (plain, c1) = (address(h2, "c1", "plain"), pid(h1, "c1"));
    let is_fast = |to: &str| is_fast(h1, &c1, to);
    let seen = packets(&in_the_clear);
    assert!(!seen.iter().any(|line| line.contains(&second)), "{seen:?}");
    drop(in_the_clear);
    wait_until(10, "a limit sees all packets", || !is_fast(&plain));
    assert!(is_fast(&second));

    h1.kill_daemon().unwrap();
    assert!(is_fast(&second));
    start_daemon(h1, &["--fast-path=off"]);
    wait_until(10, "the fast path ends", || !is_fast(&second));
    lab.assert_clean();
}
