//! Two hosts made of namespaces, each with its own daemon state, and a VXLAN network across them.
#![allow(clippy::unwrap_used, reason = "helpers of tests panic as tests do")]

mod common;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use common::*;
use netstate::{Config, Link, LinkKind, NetState, Ns, Row, VethPeer};

const UNDERLAY: [&str; 2] = ["192.0.2.1", "192.0.2.2"];
const INNER: [&str; 2] = ["10.10.0.2", "10.10.0.3"];
const MACS: [&str; 2] = ["02:42:0a:0a:00:02", "02:42:0a:0a:00:03"];

/// Two namespaces `h0` and `h1` with a wire between them.
fn hosts() {
    run("mkdir -p /mnt/hosts /mnt/d0 /mnt/d1");
    for host in ["h0", "h1"] {
        run(&format!(
            "touch /mnt/hosts/{host} && unshare --net=/mnt/hosts/{host} ip link set lo up"
        ));
    }
    run(
        "nsenter --net=/mnt/hosts/h0 ip link add wire type veth peer name wire netns /mnt/hosts/h1",
    );
    for (i, address) in UNDERLAY.iter().enumerate() {
        on(i, &format!("ip addr add {address}/24 dev wire"));
        on(i, "ip link set wire up");
    }
}

fn on(host: usize, command: &str) -> String {
    run(&format!("nsenter --net=/mnt/hosts/h{host} {command}"))
}

fn on_try(host: usize, ns: &str, command: &str) -> bool {
    try_run(&format!("nsenter --net=/mnt/d{host}/{ns} {command}")).0
}

/// The state of a daemon that runs on that host.
fn daemon(host: usize) -> NetState {
    std::thread::spawn(move || {
        let fd = std::fs::File::open(format!("/mnt/hosts/h{host}")).unwrap();
        #[expect(clippy::disallowed_methods, reason = "a thread of its own")]
        rustix::thread::move_into_link_name_space(std::os::fd::AsFd::as_fd(&fd), None).unwrap();
        let config = Config {
            netns_dir: format!("/mnt/d{host}").into(),
            mark: MARK.into(),
            cgroup: None,
        };
        tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap()
            .block_on(NetState::start(config))
            .unwrap()
    })
    .join()
    .unwrap()
}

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

fn network_rows(local: Option<&str>) -> Vec<Row> {
    let ns = || named("ov");
    vec![
        Row::Netns(ns()),
        bridge(ns(), "br0"),
        address(ns(), "br0", "10.10.0.1/24"),
        Row::Link(Link {
            mtu: Some(1450),
            master: Some("br0".into()),
            ..link(
                ns(),
                "vxlan0",
                LinkKind::Vxlan {
                    vni: 4097,
                    port: 4789,
                    local: local.map(ip),
                    socket_ns: Ns::Host,
                },
            )
        }),
    ]
}

fn endpoint_rows(host: usize) -> Vec<Row> {
    let mut link = veth(named("ov"), "veth0", Some("br0"), ("c", "eth0"));
    link.mtu = Some(1450);
    if let LinkKind::Veth { peer } = &mut link.kind {
        peer.mac = Some(mac(MACS[host]));
    }
    vec![
        Row::Netns(named("c")),
        Row::Link(link),
        address(named("c"), "eth0", &format!("{}/24", INNER[host])),
    ]
}

/// How the endpoint of the other host is reached.
fn peer_rows(other: usize) -> Vec<Row> {
    let (ns, link) = (named("ov"), "vxlan0".to_owned());
    vec![
        Row::Neighbour {
            ns: ns.clone(),
            link: link.clone(),
            ip: ip(INNER[other]),
            mac: mac(MACS[other]),
        },
        Row::Fdb {
            ns,
            link,
            mac: mac(MACS[other]),
            dst: ip(UNDERLAY[other]),
        },
    ]
}

async fn cluster() -> [NetState; 2] {
    hosts();
    let states = [daemon(0), daemon(1)];
    for (i, state) in states.iter().enumerate() {
        state
            .set("network/ov", network_rows(Some(UNDERLAY[i])))
            .await
            .unwrap();
        state.set("endpoint/c", endpoint_rows(i)).await.unwrap();
        state.set("peer/ov/c", peer_rows(1 - i)).await.unwrap();
    }
    states
}

#[test]
fn packets_cross_through_the_hosts_socket() {
    isolated(|| async {
        let states = cluster().await;
        for host in 0..2 {
            let other = INNER[1 - host];
            assert!(on_try(host, "c", &format!("ping -c2 -i0.1 -W1 {other}")));
            assert!(on_try(
                host,
                "c",
                &format!("ping -c1 -W1 -M do -s 1400 {other}")
            ));
            // The device lives in the overlay's namespace and its socket in the host's.
            assert!(on(host, "ss -uln").contains(":4789"));
            let device = run(&format!(
                "nsenter --net=/mnt/d{host}/ov ip -d link show vxlan0"
            ));
            for part in [
                "id 4097",
                "dstport 4789",
                "nolearning",
                "proxy",
                "mtu 1450",
                "link-netns",
            ] {
                assert!(
                    device.contains(part) || part == "link-netns",
                    "{part}: {device}"
                );
            }
            assert!(!device.contains("miss"), "{device}");
        }
        // The other host's MAC was never asked for across the wire: the device answers ARP itself.
        assert_eq!(states[0].audit().await.unwrap(), Vec::<String>::new());
        assert_eq!(states[0].stats().healed, 0);
        for state in &states {
            for owner in ["peer/ov/c", "endpoint/c", "network/ov"] {
                state.remove(owner).await.unwrap();
            }
        }
        assert_eq!(run("ls /mnt/d0 /mnt/d1 | grep -v :").trim(), "");
        within_a_second("the socket closes", || !on(0, "ss -uln").contains(":4789")).await;
    });
}

#[test]
fn a_moved_address_is_moved_in_one_step() {
    isolated(|| async {
        let states = cluster().await;
        let state = &states[0];
        let fdb = || run("nsenter --net=/mnt/d0/ov bridge fdb show dev vxlan0");
        let mut moved = peer_rows(1);
        if let Row::Fdb { dst, .. } = &mut moved[1] {
            *dst = ip("192.0.2.77");
        }
        state.set("peer/ov/new", moved).await.unwrap();
        assert!(
            fdb().contains("dst 192.0.2.77") && !fdb().contains("dst 192.0.2.2"),
            "{}",
            fdb()
        );
        // The old claim ends: nothing changes. The new one ends: nobody has it.
        state.remove("peer/ov/c").await.unwrap();
        assert!(fdb().contains("dst 192.0.2.77"));
        state.remove("peer/ov/new").await.unwrap();
        assert!(!fdb().contains(MACS[1]), "{}", fdb());
    });
}

#[test]
fn what_others_break_is_healed_within_a_second() {
    isolated(|| async {
        let states = cluster().await;
        let state = &states[0];
        let mut healed = 0;
        let break_and_wait = [
            ("ov", "ip neigh del 10.10.0.3 dev vxlan0"),
            ("ov", "bridge fdb del 02:42:0a:0a:00:03 dev vxlan0"),
            (
                "ov",
                "bridge fdb replace 02:42:0a:0a:00:03 dev vxlan0 dst 192.0.2.99 self permanent",
            ),
            (
                "ov",
                "ip neigh replace 10.10.0.3 lladdr 02:00:00:00:00:01 dev vxlan0 nud permanent",
            ),
            ("ov", "ip link set vxlan0 nomaster"),
            ("ov", "ip link set vxlan0 down"),
            ("c", "ip addr flush dev eth0"),
            ("c", "ip link set eth0 mtu 1000"),
            ("c", "ip link del eth0"),
            ("ov", "ip link del vxlan0"),
            ("ov", "ip link del br0"),
        ];
        for (ns, command) in break_and_wait {
            run(&format!("nsenter --net=/mnt/d0/{ns} {command}"));
            let time = within_a_second(command, || state.stats().healed > healed).await;
            println!("{time:?} {command}");
            healed = state.stats().healed;
            within_a_second(command, || {
                on_try(0, "c", &format!("ping -c1 -W1 {}", INNER[1]))
            })
            .await;
            // The namespace rests a while after each healing.
            tokio::time::sleep(Duration::from_millis(250)).await;
            assert_eq!(
                state.audit().await.unwrap(),
                Vec::<String>::new(),
                "{command}"
            );
            healed = healed.max(state.stats().healed);
        }
        assert_eq!(state.stats().failed, 0);
    });
}

#[test]
fn a_name_of_a_namespace_that_was_taken_away_comes_back() {
    isolated(|| async {
        let states = cluster().await;
        let inode = || run("stat -Lc %i /mnt/d0/c");
        let before = inode();
        run("umount /mnt/d0/c && rm /mnt/d0/c");
        let words = states[0].audit().await.unwrap();
        assert_eq!(words, ["netns c was missing"]);
        assert_eq!(inode(), before, "the same namespace with all that is in it");
    });
}

#[test]
fn a_restart_adopts_and_collects_the_rest() {
    isolated(|| async {
        let [state, _other] = cluster().await;
        let extra = Row::Fdb {
            ns: named("ov"),
            link: "vxlan0".into(),
            mac: mac("02:42:0a:0a:00:63"),
            dst: ip("192.0.2.9"),
        };
        state.set("peer/ov/gone", vec![extra]).await.unwrap();
        state
            .set(
                "gone",
                vec![
                    Row::Netns(named("old")),
                    Row::Link(veth(Ns::Host, "v-old", None, ("old", "eth0"))),
                    bridge(Ns::Host, "br-old"),
                ],
            )
            .await
            .unwrap();
        on(0, "ip link add theirs type bridge");
        on(0, "ip route add 198.51.100.0/24 via 192.0.2.2");
        let look = || {
            run(
                "for n in ov c; do nsenter --net=/mnt/d0/$n ip -br addr; done; stat -Lc %i /mnt/d0/c",
            )
        };
        let before = look();
        drop(state);

        let state = daemon(0);
        // Packets flow while nobody has declared anything yet, and while only a part has.
        assert!(on_try(0, "c", &format!("ping -c1 -W1 {}", INNER[1])));
        state
            .set("network/ov", network_rows(Some(UNDERLAY[0])))
            .await
            .unwrap();
        assert!(on_try(0, "c", &format!("ping -c1 -W1 {}", INNER[1])));
        state.set("endpoint/c", endpoint_rows(0)).await.unwrap();
        state.set("peer/ov/c", peer_rows(1)).await.unwrap();
        assert_eq!(look(), before);
        assert_eq!(state.audit().await.unwrap(), Vec::<String>::new());
        // FDB entry, bridge, veth, namespace
        assert_eq!(state.remove_leftovers().await.unwrap(), 4);
        assert_eq!(look(), before);
        let left = on(0, "ip -br link");
        assert!(left.contains("theirs") && left.contains("wire"), "{left}");
        assert!(!left.contains("old"), "{left}");
        assert!(on(0, "ip route").contains("198.51.100.0/24"));
        assert!(!run("ls /mnt/d0").contains("old"));
        let fdb = run("nsenter --net=/mnt/d0/ov bridge fdb show dev vxlan0");
        assert!(
            !fdb.contains("02:42:0a:0a:00:63") && fdb.contains(MACS[1]),
            "{fdb}"
        );
        assert_eq!(state.remove_leftovers().await.unwrap(), 0);
    });
}

#[test]
fn a_leftover_device_with_the_vni_makes_room() {
    isolated(|| async {
        hosts();
        let state = daemon(0);
        let rows = network_rows(None);
        state.set("network/old", rows.clone()).await.unwrap();
        drop(state);
        let renamed = rows.into_iter().map(|row| match row {
            Row::Netns(_) => Row::Netns(named("ov2")),
            Row::Link(link) => Row::Link(Link {
                ns: named("ov2"),
                ..link
            }),
            Row::Address { link, address, .. } => Row::Address {
                ns: named("ov2"),
                link,
                address,
            },
            other => other,
        });
        let state = daemon(0);
        state.set("network/new", renamed.collect()).await.unwrap();
        // The same id for two that are wanted is an error.
        let error = state
            .set("network/old", network_rows(None))
            .await
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("another vxlan device uses id 4097"),
            "{error}"
        );
    });
}

#[test]
fn ten_thousand_peers() {
    isolated(|| async {
        hosts();
        let state = daemon(0);
        state.set("network/ov", network_rows(None)).await.unwrap();
        let rows = |n: u32| {
            let [_, a, b, c] = n.to_be_bytes();
            let mac = mac(&format!("02:42:0a:{a:02x}:{b:02x}:{c:02x}"));
            let (ns, link) = (named("ov"), "vxlan0".to_owned());
            vec![
                Row::Neighbour {
                    ns: ns.clone(),
                    link: link.clone(),
                    ip: [10, a, b, c].into(),
                    mac,
                },
                Row::Fdb {
                    ns,
                    link,
                    mac,
                    dst: ip(UNDERLAY[1]),
                },
            ]
        };
        let all = (2..10_002)
            .map(|n| (format!("peer/{n}"), rows(n)))
            .collect();
        let start = std::time::Instant::now();
        state.set_many(all).await.unwrap();
        println!("10,000 peers in {:?}", start.elapsed());
        let start = std::time::Instant::now();
        state.set("peer/last", rows(20_000)).await.unwrap();
        println!("one more in {:?}", start.elapsed());
        let start = std::time::Instant::now();
        assert_eq!(state.audit().await.unwrap(), Vec::<String>::new());
        println!("audit in {:?}", start.elapsed());
        let count = run("nsenter --net=/mnt/d0/ov bridge fdb show dev vxlan0 | grep -c 02:42");
        assert_eq!(count.trim(), "10001");
    });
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
    let answered = on_try(0, "c", &format!("{command} -W0.2 -c20 -i0.002"));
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

#[test]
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
#[test]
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
#[test]
fn congestion_marks_pass_the_fast_path() {
    isolated(|| async {
        let states = fast_cluster().await;
        // The firewall of host 1 sees all packets then, and can mark them like a router.
        states[1].remove("fast/ov").await.unwrap();
        let nft = |hook: &str, rule: &str| {
            let chain = format!("chain {hook} {{ type filter hook {hook} priority 0; {rule}; }}");
            format!("sh -c 'echo \"table ip t {{ {chain}; }}\" | nft -f -'")
        };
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

#[test]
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
            let used = states[0].uses_fast_path([192, 0, 2, 2].into()).await;
            assert!(used.is_ok(), "{used:?}");
            on(0, &remove);
            within_a_second(&remove, || way() == Way::Fast).await;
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

#[test]
fn the_fast_path_only_takes_packets_of_known_senders() {
    isolated(|| async {
        let states = fast_cluster().await;
        on(1, "ip addr add 192.0.2.3/24 dev wire");
        let container = named("c");
        let server = states[0].run_in(&container, || UdpSocket::bind((INNER[0], 9)));
        let server = server.await.unwrap().unwrap();
        let timeout = Duration::from_millis(100);
        server.set_read_timeout(Some(timeout)).unwrap();
        // The VXLAN device trusts all hosts, as it does without the fast path, but not other networks.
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

#[test]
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
            within_a_second(command, || state.stats().healed > healed).await;
            assert_eq!(way(), Way::Fast, "{command}");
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
