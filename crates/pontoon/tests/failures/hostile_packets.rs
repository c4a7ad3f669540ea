//! Random and replayed packets on the swarm's ports change nothing.

use std::collections::BTreeSet;

use crate::common::background::{Background, PingMonitor};
use crate::common::container::{address, can_ping, resolve, run};
use crate::common::swarm::{create_overlay, node_states, overlay_pair};
use crate::common::{Shell as _, TestLab, eventually_eq, wait_until};
use lab::Host;

#[lab::test(full)]
fn random_data_on_swarm_ports_is_ignored() {
    let (lab, h1, h2) = overlay_pair();
    let memory = |host: &Host| -> usize {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", host.daemon_pid().unwrap()))
                .unwrap();
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))
            .unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    };
    let ping = PingMonitor::start(&h1, "c1", &address(&h2, "c2", "att"));
    let before = (memory(&h1), memory(&h2));
    for host in [&h1, &h2] {
        let ports = format!(
            "for port in 2377 7946; do for size in 1 7 100 5000 100000; do for n in 1 2 3 4 5; do \
                             head -c $size /dev/urandom > /dev/tcp/{0}/$port || true; done; done; done",
            host.addr
        );
        let datagrams = format!(
            "for size in 1 2 7 50 500 1400; do for n in $(seq 50); do head -c $size /dev/urandom \
                                 > /dev/udp/{0}/7946; done; done",
            host.addr
        );
        // Length fields that announce more data than follows.
        let wrong_lengths = format!(
            "for n in $(seq 20); do printf '\\x06\\xff\\xff\\xff\\xff\\xff\\xff\\xff\\xff' > /dev/tcp/{0}/7946; \
                            printf 'PRI * HTTP/2.0\\r\\n\\r\\nSM\\r\\n\\r\\n\\xff\\xff\\xff' > /dev/tcp/{0}/2377 || true; done",
            host.addr
        );
        for script in [ports, datagrams, wrong_lengths] {
            let output = lab
                .outside()
                .exec(&["timeout", "-s", "KILL", "20", "bash", "-c", &script])
                .unwrap();
            assert_ne!(output.status, 137, "{script}: {}", output.stderr);
        }
    }
    let grown = (
        memory(&h1).saturating_sub(before.0),
        memory(&h2).saturating_sub(before.1),
    );
    assert!(grown.0.max(grown.1) < 20_000, "{grown:?} kB");
    assert_eq!(node_states(&h1), "Ready Ready");
    run(&h2, "late", "--network att");
    wait_until(5, "a new container is reached", || {
        can_ping(&h1, "c1", "late")
    });
    assert_eq!(ping.lost(), Vec::<String>::new());
    lab.assert_clean();
}

/// Payloads of the UDP datagrams in a pcap file of an Ethernet device.
fn datagrams(capture: &[u8]) -> Vec<Vec<u8>> {
    let mut rest = capture.get(24..).unwrap_or_default();
    let mut payloads = Vec::new();
    while let Some((header, tail)) = rest.split_at_checked(16) {
        let length = u32::from_le_bytes(header[8..12].try_into().unwrap()) as usize;
        let Some((frame, tail)) = tail.split_at_checked(length) else {
            break;
        };
        let headers = 14 + 4 * usize::from(frame[14] & 15) + 8;
        payloads.extend(frame.get(headers..).map(<[u8]>::to_vec));
        rest = tail;
    }
    payloads
}

#[lab::test(full)]
fn replayed_gossip_packets_are_ignored() {
    let lab = TestLab::swarm(&[3]);
    let [h1, h2, h3] = lab.hosts();
    create_overlay(&h1);
    let file = h1.dir().join("gossip.pcap");
    let capture = format!(
        "tcpdump -U -i eth0 -w {} udp dst port 7946 and dst host {}",
        file.display(),
        h1.addr
    );
    let tcpdump = Background::start(&h1, &capture);
    wait_until(5, "tcpdump captures", || {
        tcpdump.output().contains("listening")
    });
    run(&h1, "c1", "--network att");
    run(&h2, "c2", "--network att");
    run(&h3, "c3", "--network att");
    wait_until(10, "c1 reaches c2 and c3 by name", || {
        can_ping(&h1, "c1", "c2") && can_ping(&h1, "c1", "c3")
    });
    h2.ok("docker rm -f c2");
    h3.ok("docker rm -f c3");
    run(&h3, "c2", "--network att --ip 10.99.7.70");
    let expected = BTreeSet::from(["10.99.7.70".to_string()]);
    eventually_eq(10, expected.clone(), || resolve(&h1, "c1", "c2"));
    wait_until(10, "the name c3 is gone", || {
        resolve(&h1, "c1", "c3").is_empty()
    });
    let captured = || datagrams(&std::fs::read(&file).unwrap());
    wait_until(30, "over 20 packets are captured", || captured().len() > 20);
    drop(tcpdump);
    let payloads = captured();
    let dir = h1.dir().join("packets");
    std::fs::create_dir(&dir).unwrap();
    for (number, payload) in payloads.iter().enumerate() {
        std::fs::write(dir.join(format!("{number:05}")), payload).unwrap();
        std::fs::write(
            dir.join(format!("{number:05}-cut")),
            &payload[..payload.len() / 2],
        )
        .unwrap();
    }
    for from in [h2.clone(), lab.outside()] {
        let replay = format!(
            "for f in {}/*; do cat $f > /dev/udp/{}/7946; done",
            dir.display(),
            h1.addr
        );
        from.exec(&["bash", "-c", &replay]).unwrap().ok().unwrap();
    }
    for _ in 0..3 {
        assert_eq!(resolve(&h1, "c1", "c2"), expected);
        assert!(resolve(&h1, "c1", "c3").is_empty());
        assert!(can_ping(&h1, "c1", "c2"));
    }
    assert_eq!(node_states(&h1), "Ready Ready Ready");
    lab.assert_clean();
}
