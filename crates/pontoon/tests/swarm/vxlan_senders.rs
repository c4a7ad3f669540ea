//! Networks without encryption only take VXLAN packets of known hosts.

use std::ops::Range;

use lab::Host;

use super::encryption_failures::{capture, packets, send, vxlan_packet};
use crate::common::container::{can_ping, pid, run};
use crate::common::{Shell as _, TestLab, skip_on_docker, start_daemon, wait_until};

/// Fields of a [`vxlan_packet`].
const VNI: Range<usize> = 4..7;
const DESTINATION_MAC: Range<usize> = 8..14;
const SOURCE_MAC: Range<usize> = 14..20;
const SOURCE_PORT: Range<usize> = 42..44;

fn with(packet: &[u8], field: Range<usize>, value: &[u8]) -> Vec<u8> {
    let mut packet = packet.to_vec();
    packet[field].copy_from_slice(value);
    packet
}

#[lab::test(full)]
fn strangers_and_spoofed_macs_do_not_reach_containers() {
    if skip_on_docker("Docker does not check who sends VXLAN packets") {
        return;
    }
    let lab = TestLab::swarm(&[3]);
    let ([h1, h2, h3], stranger) = (&lab.hosts(), &lab.outside());
    h1.ok("docker network create -d overlay --attachable app");
    run(h1, "c1", "--network app");
    run(h2, "c2", "--network app");
    wait_until(10, "c1 reaches c2", || can_ping(h1, "c1", "c2"));
    let [near, far] = [h1, h2].map(|host| {
        run(host, "guest", "");
        format!("nsenter -t {} -n", pid(host, "guest"))
    });
    let unannounced = vxlan_packet(h1, "c1", "app");
    let to_c2 = vxlan_packet(h2, "c2", "app");
    let of_c2 = with(&unannounced, SOURCE_MAC, &to_c2[DESTINATION_MAC]);
    let arrives = |from: &Host, prefix: &str, packet: &[u8]| {
        let inside = format!("nsenter -t {} -n", pid(h1, "c1"));
        let inside = capture(h1, &inside, "-i eth0 udp port 9999");
        send(from, prefix, packet, h1, 4789);
        send(h2, "", &with(&of_c2, SOURCE_PORT, &[0, 77]), h1, 4789);
        wait_until(5, "a genuine packet arrives afterwards", || {
            inside.output().contains(".77 > ")
        });
        packets(&inside).len() > 1
    };

    let fragmented = [&unannounced[..], &[0; 1400]].concat();
    for host in [h3, stranger] {
        let route = format!("ip route get {} | head -1 | sed 's/ uid.*//'", h1.addr);
        host.ok(&format!("ip route add $({route}) mtu 600"));
    }
    let reserved_bit = with(&of_c2, 7..8, &[1]);
    let of_ingress = with(&of_c2, VNI, &[0, 16, 0]);
    for (what, from, prefix, packet, expected) in [
        ("c2", h2, "", &of_c2, true),
        ("a new container of a node", h3, "", &unannounced, true),
        ("fragments of a node", h3, "", &fragmented, true),
        ("a stranger", stranger, "", &unannounced, false),
        ("a stranger as c2", stranger, "", &of_c2, false),
        ("fragments of a stranger", stranger, "", &fragmented, false),
        ("an odd header", stranger, "", &reserved_bit, false),
        ("a container of this host", h1, &near, &of_c2, false),
        ("a container of c2's host", h2, &far, &of_c2, false),
        ("another node as c2", h3, "", &of_c2, false),
        ("another network", h2, "", &of_ingress, false),
    ] {
        assert_eq!(arrives(from, prefix, packet), expected, "{what}");
    }
    h3.ok("docker swarm leave");
    wait_until(20, "a former node is a stranger", || {
        !arrives(h3, "", &unannounced)
    });
    h1.kill_daemon().unwrap();
    start_daemon(h1, &["--vxlan-senders=any"]);
    assert!(arrives(stranger, "", &of_c2));
    lab.assert_clean();
}

#[lab::test(full)]
fn container_cannot_send_with_the_mac_of_another() {
    if skip_on_docker("Docker does not check who sends VXLAN packets") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = &lab.hosts();
    h1.ok("docker network create -d overlay --attachable app");
    for (host, name) in [(h1, "thief"), (h1, "victim"), (h2, "server")] {
        run(host, name, "--network app");
    }
    wait_until(10, "they are connected", || can_ping(h1, "thief", "server"));
    let inside = format!("nsenter -t {} -n", pid(h2, "server"));
    let inside = capture(h2, &inside, "-i eth0 udp port 9999");
    let packet = vxlan_packet(h2, "server", "app");
    for (owner, port) in [("victim", 66), ("thief", 77)] {
        let mac = &vxlan_packet(h1, owner, "app")[DESTINATION_MAC];
        let packet = with(&with(&packet, SOURCE_MAC, mac), SOURCE_PORT, &[0, port]);
        let frame = &packet[DESTINATION_MAC.start..];
        let script = format!(
            "from socket import *; socket(AF_PACKET, SOCK_RAW).sendto(bytes({frame:?}), ('eth0', 0x800))"
        );
        h1.ok(&format!(
            "nsenter -t {} -n python3 -c \"{script}\"",
            pid(h1, "thief")
        ));
    }
    wait_until(5, "the frame with its own MAC arrives", || {
        inside.output().contains(".77 > ")
    });
    assert_eq!(packets(&inside).len(), 1);
    drop(inside);
    lab.assert_clean();
}
