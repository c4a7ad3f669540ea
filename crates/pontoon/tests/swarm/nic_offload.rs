//! Broken NIC offloads for tunnelled packets are detected, and replaced by the kernel's software.

use std::net::Ipv4Addr;

use crate::common::container::{address, run};
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, start_daemon, wait_until};
use lab::Host;

/// Matches VXLAN packets. A rule that named their port would suspend the fast path, which a real card does not.
const VXLAN: &str = "udp dport 4788-4790";
const UDP: u32 = 17;
const TCP: u32 = 6;

/// The value in a packet's checksum field before the NIC computes the checksum: the sum of the pseudo-header (RFC 768, RFC 9293).
fn pseudo_header_sum(from: Ipv4Addr, to: Ipv4Addr, protocol: u32, length: u32) -> u32 {
    let halves = |ip: Ipv4Addr| (ip.to_bits() >> 16) + (ip.to_bits() & 0xffff);
    let sum = halves(from) + halves(to) + protocol + length;
    (sum & 0xffff) + (sum >> 16)
}

/// Simulates a NIC with broken checksum offload: VXLAN packets are lost if the inner packet's checksum is still `sum`.
/// `sum_at` is the checksum's offset in the inner transport header.
fn break_checksum_offload(host: &Host, protocol: u32, sum_at: u32, sum: u32) {
    // Offsets after the headers of UDP, VXLAN, Ethernet and IPv4.
    let (kind, place) = ((8 + 8 + 14 + 9) * 8, (8 + 8 + 14 + 20 + sum_at) * 8);
    host.ok(&format!(
        "nft 'add table ip card; add chain ip card out {{ type filter hook output priority 0; }}; add rule ip card out {VXLAN} @th,{kind},8 {protocol} @th,{place},16 {sum} counter drop'"
    ));
}

/// The node's own address on the ingress network.
fn ingress_address(host: &Host) -> Ipv4Addr {
    let list = "{{range $id, $c := .Containers}}{{$id}} {{$c.IPv4Address}} {{end}}";
    let list = host.ok(&format!("docker network inspect -f '{list}' ingress"));
    let own = list.split_once("ingress-sbox ").unwrap().1;
    own.split('/').next().unwrap().parse().unwrap()
}

const CHECKSUMS: &str = "tx-checksumming";
const SEGMENTATION: &str = "tx-tcp-segmentation";

/// State of an offload on each VXLAN device of the host: `on` or `off`.
fn offload_states(host: &Host, offload: &str) -> Vec<String> {
    let spaces = host.dir().join("exec/netns/ov-*").display().to_string();
    let all = host.ok(&format!(
        "for n in {spaces}; do nsenter --net=$n ethtool -k vxlan0 | grep {offload}:; done"
    ));
    all.lines()
        .map(|l| l.trim().replace(&format!("{offload}: "), ""))
        .collect()
}

/// Whether any network of the host has the fast path's link, whose packets would leave with the offload.
fn has_fast_path(host: &Host) -> bool {
    host.ok("ip -br link").contains("fast-")
}

/// Network and node in the event of this kind since `began`.
fn event_since(host: &Host, event: &str, began: &str) -> String {
    let format = "{{.Actor.Attributes.name}} {{.Actor.Attributes.node}}";
    host.ok(&format!(
        "docker events --since {began} --until $(($(date +%s) + 1)) -f event={event} --format '{format}'"
    ))
}

/// Whether a TCP connection to port 80 gets an answer, which is a refusal.
fn gets_refusal(host: &Host, container: &str, to: &str) -> bool {
    let nc = format!("docker exec {container} nc -w 2 {to} 80 </dev/null 2>&1");
    host.sh(&nc).stdout.contains("refused")
}

/// Two hosts with a container each, c1 and c2, on the network `net`, and the address of c2. Checks that the offload is on.
fn lab_with_offload(offload: &str) -> (TestLab, [Host; 2], String) {
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker network create -d overlay --attachable net");
    run(&h1, "c1", "--network net");
    run(&h2, "c2", "--network net");
    let peer = address(&h2, "c2", "net");
    wait_until(10, "c1 reaches c2", || gets_refusal(&h1, "c1", &peer));
    assert_eq!(offload_states(&h1, offload), ["on", "on"]);
    assert!(has_fast_path(&h1));
    (lab, [h1, h2], peer)
}

#[lab::test(quick, idle)]
fn broken_checksum_offload_is_detected_and_switched_off() {
    if skip_on_docker("Docker does not detect broken NIC offload") {
        return;
    }
    let (lab, [h1, h2], peer) = lab_with_offload(CHECKSUMS);

    let began = h1.ok("date +%s");
    break_checksum_offload(
        &h1,
        UDP,
        6,
        pseudo_header_sum(ingress_address(&h1), ingress_address(&h2), UDP, 8 + 1),
    );
    wait_until(30, "checksum offload is off for all tunnels", || {
        offload_states(&h1, CHECKSUMS) == ["off", "off"]
    });
    // An event reports it, because it helped.
    eventually_eq(10, format!("ingress {}", ingress_address(&h2)), || {
        event_since(&h1, "checksum_offload_off", &began)
    });
    // The NIC is now broken for TCP, too, which does no harm any more. (A SYN of Linux has 40 bytes.)
    let own: Ipv4Addr = address(&h1, "c1", "net").parse().unwrap();
    h1.ok("nft delete table ip card");
    break_checksum_offload(
        &h1,
        TCP,
        16,
        pseudo_header_sum(own, peer.parse().unwrap(), TCP, 40),
    );
    assert!(gets_refusal(&h1, "c1", &peer));
    assert!(!has_fast_path(&h1));
    // Other hosts and the physical device keep their settings.
    assert!(has_fast_path(&h2));
    assert_eq!(offload_states(&h2, CHECKSUMS), ["on", "on"]);
    assert!(h1.ok("ethtool -k eth0").contains("tx-checksumming: on"));
    // The setting survives a restart of the daemon and applies to new networks.
    h1.kill_daemon().unwrap();
    start_daemon(&h1, &[]);
    assert_eq!(offload_states(&h1, CHECKSUMS), ["off", "off"]);
    h1.ok("docker network create -d overlay --attachable later");
    run(&h1, "c3", "--network later");
    wait_until(15, "the new network has the setting", || {
        offload_states(&h1, CHECKSUMS) == ["off", "off", "off"]
    });
    assert!(!has_fast_path(&h1));
    lab.assert_clean();
}

#[lab::test(full, idle)]
fn node_that_drops_udp_does_not_change_checksum_offload() {
    if skip_on_docker("Docker does not detect broken NIC offload") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    let places = (8 + 8 + 14 + 9) * 8;
    h2.ok(&format!(
        "nft 'add table ip wall; add chain ip wall in {{ type filter hook prerouting priority -400; }}; add rule ip wall in {VXLAN} @th,{places},8 {UDP} counter drop'"
    ));
    wait_until(40, "h1 has probed twice without an answer", || {
        let dropped = h2.ok("nft list table ip wall");
        let count = dropped.split("packets ").nth(1).unwrap();
        count.split(' ').next().unwrap().parse::<u32>().unwrap() >= 6
    });
    wait_until(15, "checksum offload is on", || {
        offload_states(&h1, CHECKSUMS) == ["on"]
    });
    lab.assert_clean();
}

#[lab::test(full, idle)]
fn broken_segmentation_offload_is_detected_and_switched_off() {
    if skip_on_docker("Docker does not detect broken NIC offload") {
        return;
    }
    let (lab, [h1, h2], peer) = lab_with_offload(SEGMENTATION);

    let began = h1.ok("date +%s");
    // A NIC that drops packets which it should segment.
    h1.ok(&format!("nft 'add table ip card; add chain ip card out {{ type filter hook output priority 0; }}; add rule ip card out {VXLAN} meta length > 2000 counter drop'"));
    wait_until(30, "segmentation offload is off for all tunnels", || {
        offload_states(&h1, SEGMENTATION) == ["off", "off"]
    });
    eventually_eq(10, format!("ingress {}", ingress_address(&h2)), || {
        event_since(&h1, "segmentation_offload_off", &began)
    });
    let dropped = "nft list chain ip card out | sed -n 's/.*packets \\([0-9]*\\).*/\\1/p'";
    let before = h1.ok(dropped);
    let server = "docker exec -d c2 sh -c 'sleep 60 | nc -l -p 90 | wc -c >/bytes'";
    h2.ok(server);
    wait_until(10, "the server listens", || {
        h2.sh("docker exec c2 netstat -ltn").stdout.contains(":90 ")
    });
    h1.ok(&format!(
        "docker exec c1 sh -c 'head -c 3000000 /dev/zero | nc -w 5 {peer} 90'"
    ));
    eventually_eq(10, "3000000".into(), || h2.ok("docker exec c2 cat /bytes"));
    assert_eq!(h1.ok(dropped), before, "no more packets are lost");
    // Other offloads, other hosts and the physical device keep their settings.
    assert_eq!(offload_states(&h1, CHECKSUMS), ["on", "on"]);
    assert_eq!(offload_states(&h2, SEGMENTATION), ["on", "on"]);
    assert!(
        h1.ok("ethtool -k eth0")
            .contains(&format!("{SEGMENTATION}: on"))
    );
    h1.kill_daemon().unwrap();
    start_daemon(&h1, &[]);
    h1.ok("docker network create -d overlay --attachable later");
    run(&h1, "c3", "--network later");
    wait_until(15, "the new network has the setting", || {
        offload_states(&h1, SEGMENTATION) == ["off", "off", "off"]
    });
    lab.assert_clean();
}
