//! Whatever fails or is forged, packets of an encrypted network are neither sent nor accepted in the clear.

use std::net::Ipv4Addr;
use std::time::Duration;

use lab::Host;

use super::encrypted_networks::tunnel_process;
use crate::common::background::Background;
use crate::common::container::{address, can_ping, inspect, pid, run};
use crate::common::{Shell as _, TestLab, binary, skip_on_docker, start_daemon, wait_until};

/// Prints packets, once it has started.
pub fn capture(host: &Host, prefix: &str, arguments: &str) -> Background {
    let capture = Background::start(
        host,
        &format!("{prefix} tcpdump -l -n --immediate-mode {arguments}"),
    );
    wait_until(5, "tcpdump captures", || {
        capture.output().contains("listening")
    });
    capture
}

/// Packets that were captured.
pub fn packets(capture: &Background) -> Vec<String> {
    let output = capture.output();
    let packets = output.lines().filter(|line| line.contains(" > "));
    packets.map(str::to_owned).collect()
}

/// CVE-2023-28841: Moby sent packets in the clear when something was missing that encrypts them.
#[lab::test(full, other_paths)]
fn cve_2023_28841_nothing_is_sent_in_the_clear_whatever_fails() {
    if skip_on_docker("it tests Pontoon's tunnel process") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = &lab.hosts();
    // In the clear, packets would be in VXLAN, or follow the containers' default route.
    let underlay =
        [h1, h2].map(|host| capture(host, "", "-i eth0 udp port 4789 or net 10.99.7.0/24"));
    h1.ok("docker network create -d overlay --opt encrypted --attachable --subnet 10.99.7.0/24 secret");
    run(h1, "c1", "--network secret --ip 10.99.7.11");
    // The first container sends before anybody knows the second one.
    let ping = |host: &Host, container: &str, to: &str| {
        let pid = pid(host, container);
        Background::start(host, &format!("nsenter -t {pid} -n ping -i 0.05 {to}"))
    };
    let first = ping(h1, "c1", "10.99.7.12");
    run(h2, "c2", "--network secret --ip 10.99.7.12");
    let second = ping(h2, "c2", "10.99.7.11");
    let recovers = |failure: &str| {
        wait_until(
            20,
            &format!("they reach each other after: {failure}"),
            || can_ping(h1, "c1", "10.99.7.12") && can_ping(h2, "c2", "10.99.7.11"),
        );
    };
    recovers("the start");

    let dir = h1.dir().join("exec/netns/encrypted").display().to_string();
    let process = tunnel_process(h1).unwrap();
    for failure in [
        format!("kill -9 {process}"),
        "nft flush ruleset".to_owned(),
        format!("nsenter --net={dir} ip route del default"),
        format!("nsenter --net={dir} ip addr flush dev tunnel0"),
        format!("nsenter --net={dir} ip link del tunnel0"),
        format!("umount {dir} && rm {dir}"),
        format!("nsenter -t {} -n ip link del eth0", pid(h1, "c1")),
    ] {
        h1.ok(&failure);
        recovers(&failure);
    }

    // The daemon dies while it connects another container.
    for (number, delay) in [20, 80, 200].into_iter().enumerate() {
        let line =
            format!("docker run -d --name late{number} --network secret busybox ping 10.99.7.12");
        let late = Background::start(h1, &line);
        std::thread::sleep(Duration::from_millis(delay));
        h1.kill_daemon().unwrap();
        drop(late);
        h1.restart_daemon().unwrap();
    }
    recovers("the daemon was killed");

    // Without a manager, a node that starts has no keys.
    h2.kill_daemon().unwrap();
    h2.ok(&format!("kill -9 {}", tunnel_process(h2).unwrap()));
    h2.ok("nft 'add table ip no_manager; add chain ip no_manager out { type filter hook output priority 0; }; \
           add rule ip no_manager out tcp dport 2377 drop'");
    h2.restart_daemon().unwrap();
    let explanation = h2.sh(&format!(
        "{} network explain c2 10.99.7.11",
        binary().display()
    ));
    assert!(
        explanation.stdout.contains("this node has no keys yet"),
        "{}",
        explanation.stdout
    );
    assert!(!can_ping(h2, "c2", "10.99.7.11"));
    h2.ok("nft delete table ip no_manager");
    recovers("there were no keys");

    // The VXLAN packets of the ingress network are in the clear.
    for capture in underlay {
        let output = capture.output();
        let seen: Vec<_> = output.lines().filter(|l| l.contains("10.99.7.")).collect();
        assert_eq!(seen, Vec::<&str>::new());
    }
    drop((first, second));
    h1.ok("docker rm -f $(docker ps -aq)");
    h2.ok("docker rm -f c2");
    lab.assert_clean();
}

/// Sends a UDP datagram. `prefix` can enter a container's namespace.
pub fn send(from: &Host, prefix: &str, data: &[u8], to: &Host, port: u16) {
    let file = from.dir().join("packet");
    std::fs::create_dir_all(from.dir()).unwrap();
    std::fs::write(&file, data).unwrap();
    let (file, to) = (file.display(), to.addr);
    from.ok(&format!(
        "{prefix} bash -c 'cat {file} > /dev/udp/{to}/{port}'"
    ));
}

/// A VXLAN packet with a UDP datagram to port 9999 of a container.
pub fn vxlan_packet(host: &Host, container: &str, network: &str) -> Vec<u8> {
    let vni = "{{index .Options \"com.docker.network.driver.overlay.vxlanid_list\"}}";
    let vni = host.ok(&format!("docker network inspect {network} -f '{vni}'"));
    let vni: u32 = vni.parse().unwrap();
    let mac = format!("{{{{.NetworkSettings.Networks.{network}.MacAddress}}}}");
    let mac = inspect(host, container, &mac);
    let to: Ipv4Addr = address(host, container, network).parse().unwrap();
    let data = b"FORGED";
    let mut ip = vec![
        0x45,
        0,
        0,
        28 + data.len() as u8,
        0,
        0,
        0x40,
        0,
        64,
        17,
        0,
        0,
    ];
    ip.extend([to.octets()[0], to.octets()[1], to.octets()[2], 200]);
    ip.extend(to.octets());
    let sum: u32 = ip
        .chunks(2)
        .map(|word| u32::from(word[0]) << 8 | u32::from(word[1]))
        .sum();
    let checksum = !((sum & 0xffff) + (sum >> 16)) as u16;
    ip[10..12].copy_from_slice(&checksum.to_be_bytes());
    let mac = mac
        .split(':')
        .map(|byte| u8::from_str_radix(byte, 16).unwrap());
    let mut packet = vec![8, 0, 0, 0];
    packet.extend((vni << 8).to_be_bytes());
    packet.extend(mac);
    packet.extend([2, 0, 0, 0, 0, 1, 8, 0]);
    packet.extend(ip);
    // UDP without a checksum
    packet.extend([
        0,
        99,
        9999_u16.to_be_bytes()[0],
        9999_u16.to_be_bytes()[1],
        0,
        8 + data.len() as u8,
        0,
        0,
    ]);
    packet.extend(data);
    packet
}

/// CVE-2023-28840: Moby accepted VXLAN packets in the clear for encrypted networks. CVE-2023-28842: also for those that had
/// endpoints on one host only.
#[lab::test(full, other_paths)]
fn cve_2023_28840_and_28842_nobody_injects_packets_in_the_clear() {
    if skip_on_docker("it tests Pontoon's tunnel process") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = &lab.hosts();
    // Encrypted networks must not depend on the firewall rules that protect the others.
    h2.kill_daemon().unwrap();
    start_daemon(h2, &["--vxlan-senders=any"]);
    // Only the last network has an endpoint on another host, and the first is not encrypted.
    for (network, option) in [
        ("open", ""),
        ("single", "--opt encrypted"),
        ("pair", "--opt encrypted"),
    ] {
        h1.ok(&format!(
            "docker network create -d overlay {option} --attachable {network}"
        ));
        run(h2, network, &format!("--network {network}"));
    }
    run(h1, "c1", "--network pair");
    wait_until(20, "the containers reach each other", || {
        can_ping(h1, "c1", "pair")
    });
    // Containers may send what they like, as they have NET_RAW.
    run(h1, "guest", "");
    run(h2, "guest", "");

    let stranger = lab.outside();
    for network in ["open", "single", "pair"] {
        let inside = format!("nsenter -t {} -n", pid(h2, network));
        let inside = capture(h2, &inside, "-i any udp port 9999");
        let packet = vxlan_packet(h2, network, network);
        // A stranger, a node that does not encrypt, and containers on both hosts.
        let guests = [h1, h2].map(|host| format!("nsenter -t {} -n", pid(host, "guest")));
        let senders = [
            (&stranger, ""),
            (h1, ""),
            (h1, &guests[0]),
            (h2, &guests[1]),
        ];
        for (host, prefix) in senders {
            for port in [4789, 4500] {
                send(host, prefix, &packet, h2, port);
            }
        }
        match network {
            "open" => wait_until(5, "all packets arrive on the network in the clear", || {
                packets(&inside).len() == 4
            }),
            _ => {
                // Something arrives after all that was sent before.
                let pid = pid(h2, network);
                h2.ok(&format!(
                    "nsenter -t {pid} -n bash -c 'echo last > /dev/udp/127.0.0.1/9999'"
                ));
                wait_until(5, "the last packet is captured", || {
                    !packets(&inside).is_empty()
                });
                let seen = packets(&inside);
                assert!(
                    seen.iter().all(|line| line.contains("127.0.0.1")),
                    "{seen:?}"
                );
                Duration::ZERO
            }
        };
    }
    for host in [h1, h2] {
        host.ok("docker rm -f $(docker ps -aq)");
    }
    lab.assert_clean();
}
