//! The same network with the fast path.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use netstate::{FastPathUse, VethPeer};

use super::*;

/// Carries the network's packets past its VXLAN device.
fn fast_path_rows() -> Vec<Row> {
    let peer = VethPeer {
        ns: Ns::Host,
        name: "x-ov".into(),
        mac: None,
    };
    vec![
        Row::Link(link(named("ov"), "crossing", LinkKind::Veth { peer })),
        Row::FastPath {
            ns: named("ov"),
            vxlan: "vxlan0".into(),
            vni: 4097,
            crossing: "crossing".into(),
        },
    ]
}

/// Packets that the VXLAN device of a host has sent and received.
fn through_device(host: usize) -> u64 {
    let counters = run(&format!(
        "nsenter --net=/mnt/d{host}/ov sh -c 'ip -s -j link show vxlan0' | jq '.[0].stats64 | .rx.packets + .tx.packets'"
    ));
    counters.trim().parse().unwrap()
}

async fn fast_cluster() -> [NetState; 2] {
    let states = cluster().await;
    for state in &states {
        assert!(state.has_fast_path());
        state.set("fast/ov", fast_path_rows()).await.unwrap();
    }
    states
}

fn ping(options: &str) -> bool {
    on_try(0, "c", &format!("ping -W1 {options} {}", INNER[1]))
}

/// A command that adds a firewall rule.
fn nft(hook: &str, rule: &str) -> String {
    let chain = format!("chain {hook} {{ type filter hook {hook} priority 0; {rule}; }}");
    format!("sh -c 'echo \"table ip t {{ {chain}; }}\" | nft -f -'")
}

/// The way that packets between the containers take.
#[derive(Debug, PartialEq)]
enum Way {
    Fast,
    Slow,
    Lost,
}

/// Sends 20 packets, which at least one VXLAN device counts if they are slow. The kernel gets some in any case.
fn way_of(command: &str) -> Way {
    let before = through_device(0) + through_device(1);
    let answered = on_try(0, "c", &format!("{command} -W0.2 -c20 -i0"));
    let slow = through_device(0) + through_device(1) - before;
    match (answered, slow) {
        (false, _) => Way::Lost,
        (true, 0..=15) => Way::Fast,
        (true, _) => Way::Slow,
    }
}

fn way() -> Way {
    way_of(&format!("ping {}", INNER[1]))
}

#[lab::test(quick)]
fn the_fast_path_passes_by_the_vxlan_device() {
    isolated(|| async {
        let states = fast_cluster().await;
        let received =
            || run("nsenter --net=/mnt/d0/c ip -s -j link show eth0 | jq .[0].stats64.rx.packets");
        let before: u64 = received().trim().parse().unwrap();
        assert_eq!(way(), Way::Fast);
        // `docker stats` and the metrics show the counters of containers' links.
        let after: u64 = received().trim().parse().unwrap();
        assert!(after >= before + 20, "{before} {after}");
        assert_eq!(
            way_of(&format!("ping -M do -s 1422 {}", INNER[1])),
            Way::Fast
        );
        for (host, address) in ["fd00::2", "fd00::3"].iter().enumerate() {
            let (other, mac) = (["fd00::3", "fd00::2"][host], MACS[1 - host]);
            let commands = format!(
                "ip addr add {address}/64 dev eth0 nodad && ip neigh replace {other} lladdr {mac} dev eth0"
            );
            assert!(on_try(host, "c", &format!("sh -c '{commands}'")));
        }
        // Before Linux 6.3, a program cannot take an IPv6 packet out of an IPv4 packet.
        let release = run("uname -r");
        let is_old = release.split('.').flat_map(str::parse::<u32>).lt([6, 3]);
        let expected = if is_old { Way::Slow } else { Way::Fast };
        assert_eq!(way_of("ping fd00::3"), expected);

        // Packets that the kernel joins and cuts, in both directions.
        let container = named("c");
        let listener = states[1].run_in(&container, || TcpListener::bind((INNER[1], 7000)));
        let listener = listener.await.unwrap().unwrap();
        let echo = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            std::io::copy(&mut stream.try_clone().unwrap(), &mut stream).unwrap()
        });
        let send = || {
            let mut stream = TcpStream::connect((INNER[1], 7000)).unwrap();
            let mut back = stream.try_clone().unwrap();
            let data: Vec<u8> = (0..20_000_000u32).map(|i| (i ^ (i >> 8)) as u8).collect();
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    stream.write_all(&data).unwrap();
                    stream.shutdown(Shutdown::Write).unwrap();
                });
                let mut received = Vec::new();
                back.read_to_end(&mut received).unwrap();
                assert!(received == data);
            });
        };
        states[0].run_in(&container, send).await.unwrap();
        assert_eq!(echo.join().unwrap(), 20_000_000);
        for state in &states {
            assert_eq!(state.audit().await.unwrap(), [""; 0]);
        }
    });
}

/// The kernel's own route has no effect on the programs, but on the packets that it gets.
#[lab::test(quick)]
fn packets_that_are_too_long_for_the_fast_path_are_answered() {
    isolated(|| async {
        let _states = fast_cluster().await;
        assert_eq!(way(), Way::Fast);
        on(0, "ip route add 192.0.2.2 dev wire mtu 1400");
        let command = format!("ping -c1 -W1 -M do -s 1400 {}", INNER[1]);
        let answer = try_run(&format!("nsenter --net=/mnt/d0/c {command}")).1;
        assert!(answer.contains("mtu = 1350"), "{answer}");
        assert_eq!(
            way_of(&format!("ping -M do -s 1322 {}", INNER[1])),
            Way::Fast
        );
    });
}

/// RFC 6040: the outer header says that the sender understands congestion marks, and a mark there reaches the receiver.
#[lab::test(quick)]
fn congestion_marks_pass_the_fast_path() {
    isolated(|| async {
        let states = fast_cluster().await;
        // The firewall of host 1 sees all packets then, and can mark them like a router.
        states[1].remove("fast/ov").await.unwrap();
        for (receiver, hook) in [(1, "prerouting"), (0, "postrouting")] {
            on(1, "nft flush ruleset");
            on(1, &nft(hook, "ip ecn ect0 ip ecn set ce"));
            assert!(on_try(receiver, "c", &nft("input", "ip ecn ce counter")));
            assert!(ping("-Q 2 -c20 -i0.002"));
            let counted = run(&format!(
                "nsenter --net=/mnt/d{receiver}/c nft list ruleset"
            ));
            assert!(counted.contains("packets 20 "), "{hook}: {counted}");
        }
        assert!(through_device(0) < through_device(1));
    });
}

#[lab::test(quick)]
fn the_hosts_firewall_and_ipsec_apply_to_the_fast_path() {
    isolated(|| async {
        let states = fast_cluster().await;
        let policy = |dir: &str, from: usize| {
            let selector = format!("src {} dst {}", UNDERLAY[from], UNDERLAY[1 - from]);
            [
                format!("ip xfrm policy add {selector} dir {dir} tmpl proto esp mode transport"),
                format!("ip xfrm policy delete {selector} dir {dir}"),
            ]
        };
        let nftables = |hook: &str, policy: &str, rule: &str| {
            let chain = format!("type filter hook {hook} priority 0; policy {policy};");
            let table = format!("table ip t {{ chain c {{ {chain} udp dport 4789 {rule}; }}; }}");
            [
                format!("sh -c 'echo \"{table}\" | nft -f -'"),
                "nft delete table ip t".into(),
            ]
        };
        let iptables = |chain: &str| {
            ["-I", "-D"].map(|c| format!("iptables-legacy {c} {chain} -p udp --dport 4789 -j DROP"))
        };
        let cases = [
            (policy("out", 0), Way::Lost),
            (policy("in", 1), Way::Lost),
            (nftables("input", "accept", "drop"), Way::Lost),
            (nftables("postrouting", "accept", "drop"), Way::Lost),
            (nftables("output", "accept", "meta mark set 1"), Way::Slow),
            (nftables("input", "drop", "accept"), Way::Fast),
            (iptables("INPUT"), Way::Lost),
            (iptables("OUTPUT"), Way::Lost),
        ];
        for ([add, remove], expected) in cases {
            on(0, &add);
            within_a_second(&add, || way() == expected).await;
            let used = states[0]
                .fast_path_use(Ns::Host, [192, 0, 2, 2].into())
                .await;
            assert!(used.is_ok(), "{used:?}");
            on(0, &remove);
            within_a_second(&remove, || way() == Way::Fast).await;
        }
    });
}

/// Packets that the firewall accepts must not open the fast path for others between the same containers.
#[lab::test(full)]
fn rules_for_single_flows_apply_to_the_fast_path() {
    isolated(|| async {
        let states = fast_cluster().await;
        let container = named("c");
        let bind = async |host: usize, port: u16| {
            let socket =
                states[host].run_in(&container, move || UdpSocket::bind((INNER[host], port)));
            let socket = socket.await.unwrap().unwrap();
            socket
                .set_read_timeout(Some(Duration::from_millis(500)))
                .unwrap();
            socket
        };
        let (client, open, closed) = (bind(0, 0).await, bind(1, 8).await, bind(1, 9).await);
        // The destination port, after the headers of UDP, VXLAN, Ethernet and IPv4. A rule that named port 4789 would suspend the
        // fast path.
        let rule = format!(
            "meta l4proto udp @th,{},16 9 drop",
            (8 + 8 + 14 + 20 + 2) * 8
        );
        for (host, hook) in [(0, "output"), (1, "input")] {
            on(host, &nft(hook, &rule));
            let before = through_device(1);
            for _ in 0..20 {
                client.send_to(b"!", (INNER[1], 8)).unwrap();
                open.recv(&mut [0]).unwrap();
                client.send_to(b"!", (INNER[1], 9)).unwrap();
            }
            assert!(closed.recv(&mut [0]).is_err(), "{hook}");
            assert!(through_device(1) - before < 15, "{hook}");
            on(host, "nft flush ruleset");
        }
    });
}

/// Ten packets in a second would stay below a limit, or miss a rule for the data.
#[lab::test(quick)]
fn rules_that_have_to_see_every_packet_suspend_the_fast_path() {
    isolated(|| async {
        let states = fast_cluster().await;
        let nft = |rule: &str| nft("input", rule);
        let iptables = |rule: &str| format!("iptables-nft -A INPUT -p udp {rule}");
        let jump = format!("iptables-nft -N mine; {}", iptables("--dport 4789 -j mine"));
        let suspend = [
            nft("udp dport 4789 limit rate over 9000/second drop"),
            nft("udp dport { 7946, 4789 } quota over 9 mbytes drop"),
            nft("ip saddr . udp dport { 192.0.2.2 . 4789 } meta length 1 drop"),
            nft("udp dport 4789 @th,800,32 0x626f6d62 drop"),
            nft("udp dport 4789 ip ttl 1 drop"),
            nft("udp sport 1 udp dport 4789 ip dscp set 1"),
            iptables("--dport 4789 -m limit --limit 5000/s -j ACCEPT"),
            iptables("-m multiport --dports 7946,4789 -m limit --limit 5000/s -j ACCEPT"),
            format!("sh -c '{jump}'"),
        ];
        let keep = [
            nft("iifname wire ip saddr 192.0.2.0/24 udp dport 4789 ct state new counter accept"),
            nft("udp dport { 7946, 4789 } @th,96,24 77 drop"),
            nft("udp dport { 53, 123 } limit rate over 9/second drop"),
            nft("udp dport != 4789 limit rate over 9/second drop"),
            iptables("-s 192.0.2.2 --dport 4789 -m comment --comment vxlan -j ACCEPT"),
            iptables("-s 192.0.2.9 -m multiport --dports 7946,4789 -j REJECT"),
        ];
        let is_suspended = async || {
            let used = states[0]
                .fast_path_use(Ns::Host, [192, 0, 2, 2].into())
                .await;
            matches!(used.unwrap(), FastPathUse::Suspended(_))
        };
        for command in suspend {
            on(0, &command);
            within_a_second(&command, || through_one_device() >= 40).await;
            assert!(is_suspended().await, "{command}");
            on(0, "nft flush ruleset");
            within_a_second(&command, || way() == Way::Fast).await;
        }
        for command in keep {
            on(0, &command);
            within_a_second(&command, || way() == Way::Fast).await;
            assert!(!is_suspended().await, "{command}");
            on(0, "nft flush ruleset");
        }

        // A rule that is there before the network: no packet passes it by.
        states[0].remove("fast/ov").await.unwrap();
        on(0, &nft("udp dport 4789 limit rate over 9000/second drop"));
        states[0].set("fast/ov", fast_path_rows()).await.unwrap();
        assert!(through_one_device() >= 40);
        assert_eq!(states[0].audit().await.unwrap(), [""; 0]);
    });
}

/// Sends 20 echo requests. Returns how many of them and of their answers the VXLAN device of host 0 has seen.
fn through_one_device() -> u64 {
    let before = through_device(0);
    assert!(ping("-c20 -i0.002"));
    through_device(0) - before
}

#[lab::test(full)]
fn the_fast_path_counts_its_frames() {
    isolated(|| async {
        let states = fast_cluster().await;
        // Requests without answers, in frames of 142 bytes.
        assert!(on_try(1, "c", &nft("input", "drop")));
        assert!(!ping("-c20 -i0.002 -s100"));
        let counted =
            async |host: usize| states[host].fast_path_traffic().await.unwrap()[&named("ov")];
        let (sender, receiver) = (counted(0).await, counted(1).await);
        assert_eq!((sender.received_packets, receiver.sent_packets), (0, 0));
        for (packets, bytes) in [
            (sender.sent_packets, sender.sent_bytes),
            (receiver.received_packets, receiver.received_bytes),
        ] {
            assert!((5..20).contains(&packets), "{packets}");
            assert_eq!(bytes, packets * 142);
        }
    });
}

/// A VXLAN packet with a datagram from the container on host 1 to port 9 of that on host 0.
fn tunnelled(vni: u32, from: &str) -> Vec<u8> {
    let octets = |text: &str| match ip(text) {
        std::net::IpAddr::V4(ip) => ip.octets(),
        std::net::IpAddr::V6(_) => unreachable!(),
    };
    let mut header = vec![0x45, 0, 0, 29, 0, 0, 0, 0, 64, 17, 0, 0];
    header.extend([octets(INNER[1]), octets(INNER[0])].concat());
    let words = header
        .chunks(2)
        .map(|w| u32::from(w[0]) << 8 | u32::from(w[1]));
    let sum: u32 = words.sum();
    let checksum = !((sum & 0xffff) + (sum >> 16)) as u16;
    header[10..12].copy_from_slice(&checksum.to_be_bytes());
    let mut packet = [0x0800_0000u32.to_be_bytes(), (vni << 8).to_be_bytes()].concat();
    packet.extend(mac(MACS[0]).0);
    packet.extend(mac(from).0);
    packet.extend([8, 0]);
    packet.extend(header);
    packet.extend([0, 9, 0, 9, 0, 9, 0, 0, b'!']);
    packet
}

#[lab::test(full)]
fn the_fast_path_only_takes_packets_of_known_senders() {
    isolated(|| async {
        let states = fast_cluster().await;
        on(1, "ip addr add 192.0.2.3/24 dev wire");
        let container = named("c");
        let server = states[0].run_in(&container, || UdpSocket::bind((INNER[0], 9)));
        let server = server.await.unwrap().unwrap();
        let timeout = Duration::from_millis(100);
        server.set_read_timeout(Some(timeout)).unwrap();
        // The kernel gets the others. Here it lacks the firewall rules with which the overlay driver drops them.
        let cases = [
            (4097, MACS[1], UNDERLAY[1], Way::Fast),
            (4097, "02:42:0a:0a:00:63", UNDERLAY[1], Way::Slow),
            (4097, MACS[1], "192.0.2.3", Way::Slow),
            (4098, MACS[1], UNDERLAY[1], Way::Lost),
            // With the container's own MAC: the bridge would send it back where it came from.
            (4097, MACS[0], UNDERLAY[1], Way::Lost),
        ];
        for (vni, from, host, expected) in cases {
            const PACKETS: u64 = 10;
            let packet = tunnelled(vni, from);
            let before = through_device(0);
            let send = move || {
                let socket = UdpSocket::bind((host, 0)).unwrap();
                for _ in 0..PACKETS {
                    socket.send_to(&packet, (UNDERLAY[0], 4789)).unwrap();
                }
            };
            states[1].run_in(&Ns::Host, send).await.unwrap();
            let arrived = (0..PACKETS).filter(|_| server.recv(&mut [0; 8]).is_ok());
            let way = match (arrived.count() as u64, through_device(0) - before) {
                (PACKETS, PACKETS) => Way::Slow,
                (PACKETS, _) => Way::Fast,
                _ => Way::Lost,
            };
            assert_eq!(way, expected, "network {vni}, {from} on {host}");
        }
    });
}

#[lab::test(quick)]
fn the_fast_path_survives_a_restart_and_ends_with_its_rows() {
    isolated(|| async {
        let [state, other] = fast_cluster().await;
        drop(state);
        assert_eq!(way(), Way::Fast);
        let declare = async |state: &NetState| {
            let network = network_rows(Some(UNDERLAY[0]));
            state.set("network/ov", network).await.unwrap();
            state.set("endpoint/c", endpoint_rows(0)).await.unwrap();
            state.set("peer/ov/c", peer_rows(1)).await.unwrap();
        };
        let state = daemon(0);
        declare(&state).await;
        state.set("fast/ov", fast_path_rows()).await.unwrap();
        assert_eq!(way(), Way::Fast);
        assert_eq!(state.remove_leftovers().await.unwrap(), 0);

        // What others break.
        for command in ["ip link del crossing", "ip link del veth0"] {
            let healed = state.stats().healed;
            run(&format!("nsenter --net=/mnt/d0/ov {command}"));
            let is_healed = || state.stats().healed > healed && way() == Way::Fast;
            within_a_second(command, is_healed).await;
            assert_eq!(state.audit().await.unwrap(), [""; 0], "{command}");
        }
        // The container is said to be elsewhere, and comes back.
        let mut moved = peer_rows(1);
        if let Row::Fdb { dst, .. } = &mut moved[1] {
            *dst = ip("192.0.2.77");
        }
        state.set("peer/ov/new", moved).await.unwrap();
        assert!(!ping("-c1"));
        state.remove("peer/ov/new").await.unwrap();
        assert_eq!(way(), Way::Fast);

        // Switched off with a restart, and then on the other host without one.
        drop(state);
        let state = daemon(0);
        declare(&state).await;
        assert!(state.remove_leftovers().await.unwrap() > 0);
        assert_eq!(way(), Way::Slow);
        other.remove("fast/ov").await.unwrap();
        assert_eq!(way(), Way::Slow);
        assert_eq!(state.audit().await.unwrap(), [""; 0]);
    });
}
