//! `pontoon tunnel`: packets between TUN devices on lab hosts.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use lab::{Host, Router};
use tunnel::{
    Config, DockerEsp, Framing, HostKey, Mesh, Overlay, PathKind, PeerStatus, Plain, SpiHash,
    Status, Swarm, SwarmKey, SwarmPeer,
};

use crate::common::background::{Background, whole_capture};
use crate::common::swarm::change_address;
use crate::common::tunnel_process::{DEVICE, Process, config, create_device};
use crate::common::{Shell as _, TestLab, eventually_eq, wait_until};

/// Sends a few megabytes over TCP and checks them.
fn transfer(from: &Host, to: &Host, address: IpAddr) {
    let inside = |host: &Host| host.netns();
    let at = SocketAddr::new(address, 7000);
    let listener = netstate::run_in_netns(&inside(to), move || TcpListener::bind(at))
        .unwrap()
        .unwrap();
    let connect = move || TcpStream::connect_timeout(&at, Duration::from_secs(5));
    let mut client = netstate::run_in_netns(&inside(from), connect)
        .unwrap()
        .unwrap();
    let timeout = Some(Duration::from_secs(10));
    client.set_write_timeout(timeout).unwrap();
    let sent: Vec<u8> = (0..8_000_000u32)
        .map(|i| (i.wrapping_mul(i) >> 7) as u8)
        .collect();
    let mut received = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            client.write_all(&sent).unwrap();
            client.shutdown(std::net::Shutdown::Write).unwrap();
        });
        let (mut server, _) = listener.accept().unwrap();
        server.set_read_timeout(timeout).unwrap();
        server.read_to_end(&mut received).unwrap();
    });
    assert!(received == sent);
}

#[lab::test(full)]
fn plain_packets_reach_the_host_of_their_subnet() {
    let lab = TestLab::without_daemons(&[2]);
    let hosts @ [h1, h2] = &lab.hosts();
    let routes = BTreeMap::from([
        ("10.244.1.0/24".parse().unwrap(), (h1.addr, 8285).into()),
        ("10.244.2.0/24".parse().unwrap(), (h2.addr, 8285).into()),
    ]);
    let config = config(8285, Framing::Plain(Plain { routes }));
    let mut processes = Vec::new();
    for (host, number) in hosts.iter().zip(1..) {
        let mut process = Process::start(host);
        let error = process.configure(Some(&config)).unwrap_err();
        assert!(
            error.starts_with("cannot open TUN device tunnel0: "),
            "{error}"
        );
        create_device(
            host,
            &format!("10.244.{number}.0/32"),
            1472,
            "10.244.0.0/16",
        );
        assert_eq!(process.configure(Some(&config)), Ok(Status::default()));
        processes.push(process);
    }
    // The kernel activates a device's queues in the background.
    wait_until(10, "the hosts reach each other", || {
        h1.sh("ping -c 1 -W 1 10.244.2.0").status == 0
    });
    // One by one: `-W` holds only for the first answer.
    for _ in 0..3 {
        let ping = h1.ok("ping -c 1 -W 2 -s 1444 -M do 10.244.2.0");
        // Both tunnels count as routers.
        assert!(ping.contains("ttl=62"), "{ping}");
    }
    transfer(h1, h2, [10, 244, 2, 0].into());
    transfer(h2, h1, [10, 244, 1, 0].into());

    // The daemon restarts: packets go on.
    processes[0].daemon = Process::connect(h1);
    h1.ok("ping -c 1 -W 2 10.244.2.0");
    // The daemon is upgraded: the new process starts before the old one ends.
    let mut next = Process::start(h1);
    next.configure(Some(&config)).unwrap();
    let old = std::mem::replace(&mut processes[0], next);
    drop(old);
    h1.ok("ping -c 1 -W 2 10.244.2.0");
    // Nothing to do any more.
    processes[0].configure(None).unwrap();
    wait_until(15, "the process ends", || {
        processes[0].child.try_wait().unwrap().is_some()
    });
    drop(processes);
    lab.assert_clean();
}

fn virtual_address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 99, 0, host as u8)
}

fn host_key(number: usize) -> HostKey {
    HostKey::from([number as u8; 32])
}

/// The configuration of a host of a mesh in which no host is behind a NAT.
fn mesh(own: usize, hosts: &[Host], password: u8) -> Config {
    let others = (1..=hosts.len()).filter(|other| *other != own);
    let peers = others.clone().map(|other| SwarmPeer {
        address: virtual_address(other),
        public_key: host_key(other).public().unwrap(),
        endpoints: [(hosts[other - 1].addr, 4500).into()].into(),
        accepts_tcp: true,
        relay_rank: Some(0),
    });
    let mesh = Mesh {
        hosts: Swarm {
            address: virtual_address(own),
            key: host_key(own),
            counter: hosts[own - 1].dir().join("counter"),
            tcp_port: 4500,
            excluded_interfaces: vec![DEVICE.into()],
            accepts_tcp: true,
            relay_rank: Some(0),
            peers: peers.collect(),
            probed: others.map(virtual_address).collect(),
        },
        password: SwarmKey {
            tag: 0,
            secret: vec![password; 32],
        },
    };
    config(4500, Framing::Mesh(mesh))
}

#[lab::test(full)]
fn hosts_of_a_mesh_reach_each_other_encrypted_or_through_a_third() {
    let mut lab = TestLab::without_daemons(&[2, 1]);
    let hosts = lab.all_hosts();
    let [h1, h2, h3] = &hosts[..] else { panic!() };
    let capture = Background::start(h2, "tcpdump -l -n -X -i eth0 -s 200");
    wait_until(5, "tcpdump captures", || {
        capture.output().contains("listening")
    });
    let mut processes = Vec::new();
    for (host, number) in hosts.iter().zip(1..) {
        create_device(
            host,
            &format!("{}/32", virtual_address(number)),
            1458,
            "10.99.0.0/16",
        );
        let mut process = Process::start(host);
        process.configure(Some(&mesh(number, &hosts, 0))).unwrap();
        processes.push(process);
    }
    let status = |processes: &mut [Process], of: usize, peer: usize| -> PeerStatus {
        let status = processes[of - 1]
            .configure(Some(&mesh(of, &hosts, 0)))
            .unwrap();
        let mut peers = status.peers.into_iter();
        peers
            .find(|status| status.address == virtual_address(peer))
            .unwrap()
    };
    let reached_at = |processes: &mut [Process], of: usize, peer: usize| {
        let status = status(processes, of, peer);
        status
            .endpoint
            .map(|endpoint| (endpoint.ip(), status.relayed))
    };
    eventually_eq(30, Some((h2.addr.into(), false)), || {
        reached_at(&mut processes, 1, 2)
    });
    eventually_eq(30, Some((h1.addr.into(), false)), || {
        reached_at(&mut processes, 2, 1)
    });
    eventually_eq(30, Some((h3.addr.into(), false)), || {
        reached_at(&mut processes, 1, 3)
    });

    // The longest packet fits, and a longer one is cut.
    h1.ok(&format!(
        "ping -c 2 -i 0.2 -W 2 -s 1430 -M do {}",
        virtual_address(2)
    ));
    h1.ok(&format!(
        "ping -c 2 -i 0.2 -W 2 -s 5000 {}",
        virtual_address(2)
    ));
    h1.ok(&format!(
        "ping -c 2 -i 0.2 -W 2 -p 53454352 -s 64 {}",
        virtual_address(2)
    ));
    transfer(h1, h2, virtual_address(2).into());
    transfer(h3, h1, virtual_address(1).into());
    let seen = whole_capture(&capture, h1, h2);
    assert!(seen.contains(".4500: "), "{seen}");
    assert!(
        !seen.contains("SECRSECR") && !seen.contains("ICMP echo"),
        "{seen}"
    );
    drop(capture);

    // h1 and h2 lose each other, but not h3.
    let block = |host: &Host, other: &Host| {
        host.ok(&format!(
            "nft add table ip cut && nft 'add chain ip cut in {{ type filter hook input priority 0; }}' &&
             nft add rule ip cut in ip saddr {} drop",
            other.addr
        ));
    };
    block(h1, h2);
    block(h2, h1);
    eventually_eq(30, Some((h3.addr.into(), true)), || {
        reached_at(&mut processes, 1, 2)
    });
    eventually_eq(30, Some((h3.addr.into(), true)), || {
        reached_at(&mut processes, 2, 1)
    });
    transfer(h1, h2, virtual_address(2).into());
    h1.ok("nft delete table ip cut");
    h2.ok("nft delete table ip cut");
    eventually_eq(30, Some((h2.addr.into(), false)), || {
        reached_at(&mut processes, 1, 2)
    });

    // h2 gets another address, which nobody is told.
    let moved: Ipv4Addr = change_address(h2, 77).parse().unwrap();
    eventually_eq(30, Some((moved.into(), false)), || {
        reached_at(&mut processes, 1, 2)
    });
    h1.ok(&format!("ping -c 1 -W 2 {}", virtual_address(2)));

    // A process that starts again is heard only with the right password.
    drop(processes.remove(0));
    let mut process = Process::start(h1);
    process.configure(Some(&mesh(1, &hosts, 1))).unwrap();
    processes.insert(0, process);
    std::thread::sleep(Duration::from_millis(1500));
    assert_eq!(
        h1.sh(&format!("ping -c 1 -W 1 {}", virtual_address(3)))
            .status,
        1
    );
    processes[0].configure(Some(&mesh(1, &hosts, 0))).unwrap();
    eventually_eq(30, Some((h3.addr.into(), false)), || {
        reached_at(&mut processes, 1, 3)
    });
    h1.ok(&format!("ping -c 1 -W 2 {}", virtual_address(3)));
    drop(processes);
    lab.network().heal().unwrap();
    lab.assert_clean();
}

/// The configuration of a node of a swarm in which h1 relays.
fn swarm(own: usize, hosts: &[Host]) -> Config {
    let peers = hosts.iter().zip(1..).map(|(host, number)| SwarmPeer {
        address: virtual_address(number),
        public_key: host_key(number).public().unwrap(),
        endpoints: [(host.addr, 4500).into()].into(),
        accepts_tcp: number == 1,
        relay_rank: (number == 1).then_some(0),
    });
    let swarm = Swarm {
        address: virtual_address(own),
        key: host_key(own),
        counter: hosts[own - 1].dir().join("counter"),
        tcp_port: 443,
        excluded_interfaces: Vec::new(),
        accepts_tcp: own == 1,
        relay_rank: (own == 1).then_some(0),
        peers: peers.collect(),
        probed: [virtual_address(3)].into(),
    };
    Config {
        listen: "[::]:4500".parse().unwrap(),
        ..config(0, Framing::Swarm(swarm))
    }
}

#[lab::test(full)]
fn nodes_of_a_swarm_pass_unfiltered_nats_and_keep_their_sessions_in_an_upgrade() {
    let mut lab = TestLab::without_daemons(&[1, 1, 1]);
    for host in ["h2", "h3"] {
        lab.network()
            .put_behind(Router::NoHairpin, &[host])
            .unwrap();
        lab.network()
            .router_of(host)
            .unwrap()
            .ok("nft 'flush chain inet router input; \
             add rule inet router forward meta l4proto udp meta length > 1280 drop'");
    }
    let hosts @ [h1, h2, h3] = &lab.hosts();
    // The routers must see single datagrams, as on a wire, and not the batches of GSO.
    for host in hosts {
        host.ok("ip link set eth0 gso_max_segs 1");
    }
    let configs = [1, 2, 3].map(|number| swarm(number, hosts));
    let mut processes = Vec::new();
    for (host, number) in hosts.iter().zip(1..) {
        create_device(
            host,
            &format!("{}/32", virtual_address(number)),
            1500,
            "10.99.0.0/16",
        );
        let listen = || TcpListener::bind("0.0.0.0:443").unwrap();
        let taken = netstate::run_in_netns(&host.netns(), listen).unwrap();
        let mut process = Process::start(host);
        if number == 1 {
            let error = process
                .configure(Some(&configs[0]))
                .unwrap()
                .tcp_error
                .unwrap();
            assert!(
                error.starts_with("cannot listen on TCP port 443: "),
                "{error}"
            );
            drop(taken);
        }
        process.configure(Some(&configs[number - 1])).unwrap();
        processes.push(process);
    }
    let path_to_h3 = |process: &mut Process, config| {
        let mut status = process.configure(Some(config)).unwrap();
        status.peers.remove(1).path.unwrap()
    };
    eventually_eq(60, (PathKind::Direct, Some(1280)), || {
        let path = path_to_h3(&mut processes[1], &configs[1]);
        (path.kind, path.mtu)
    });
    for (at, host) in [h1, h2].into_iter().enumerate() {
        let config = &configs[at];
        let ping = format!("ping -c 1 -w 20 -s 5000 {}", virtual_address(3));
        host.ok(&ping);
        let age = path_to_h3(&mut processes[at], config).key_age.unwrap();
        let mut next = processes[at].start_successor(host, &[]);
        next.configure(Some(config)).unwrap();
        processes[at].configure(None).unwrap();
        assert!(path_to_h3(&mut next, config).key_age >= Some(age));
        processes[at] = next;
        host.ok(&ping);
    }
    // The tunnel cuts this packet into a long and a short datagram, which it sends as one batch.
    h2.ok(&format!("ping -c 1 -w 20 -s 1216 {}", virtual_address(3)));
    transfer(h2, h3, virtual_address(3).into());
    drop(processes);
    lab.assert_clean();
}

/// h2 uses its device as on a kernel before 6.17. In `make test-all PARTS=vm`, both hosts have such a kernel.
#[lab::test(full)]
fn long_packets_in_vxlan_pass_the_device_in_one_piece() {
    let lab = TestLab::without_daemons(&[2]);
    let hosts @ [h1, h2] = &lab.hosts();
    let start = |number: usize, variables: &[(&str, &str)]| {
        let mut process = Process::with_environment(&hosts[number - 1], variables);
        process.configure(Some(&mesh(number, hosts, 0))).unwrap();
        process
    };
    for (host, number) in hosts.iter().zip(1..) {
        let (own, other) = (virtual_address(number), virtual_address(3 - number));
        create_device(host, &own.to_string(), 1458, "10.99.0.0/16");
        // The daemon's links have this alias. Without it, the tunnel takes the link for a LAN, and sends through itself.
        host.ok(&format!(
            "ip link add vx mtu 1408 up type vxlan id 7 dstport 4789 local {own} remote {other} &&
             ip link set vx alias pontoon &&
             ip address add 10.7.0.{number}/24 dev vx && ip address add fd07::{number}/64 dev vx nodad"
        ));
    }
    // The process of h2 has replaced another one.
    let old_kernel = [("PONTOON_OLD_TUN", "1")];
    let first = start(1, &[]);
    let mut former = start(2, &old_kernel);
    let mut second = former.start_successor(h2, &old_kernel);
    second.configure(Some(&mesh(2, hosts, 0))).unwrap();
    former.configure(None).unwrap();
    drop(former);
    second.configure(Some(&mesh(2, hosts, 0))).unwrap();
    wait_until(20, "the hosts reach each other", || {
        h1.sh("ping -c 1 -W 1 10.7.0.2").status == 0
    });
    let packets = |host: &Host, direction: &str| -> u64 {
        let count = format!("ip -s -j link show {DEVICE} | jq .[0].stats64.{direction}.packets");
        host.ok(&count).parse().unwrap()
    };
    for (from, to, address) in [
        (h1, h2, "10.7.0.2"),
        (h1, h2, "fd07::2"),
        (h2, h1, "10.7.0.1"),
        (h2, h1, "fd07::1"),
    ] {
        let count = || packets(from, "tx") + packets(to, "rx");
        let before = count();
        transfer(from, to, address.parse().unwrap());
        // Each of the devices would count 5,900 segments.
        let counted = count() - before;
        assert!(counted < 5000, "{counted} packets to {address}");
    }
    drop((first, second));
    lab.assert_clean();
}

/// The newest key is only accepted at first, then it encrypts, and at last it is gone. First with ESP in UDP, then as with hosts
/// that run Docker.
#[lab::test(full)]
fn a_change_of_the_swarm_s_keys_loses_no_packet() {
    let lab = TestLab::without_daemons(&[2]);
    let hosts = lab.all_hosts();
    let configuration = |host: &Host, plain_esp: bool, tags: [u32; 3]| {
        let keys = tags.map(|tag| SwarmKey {
            tag,
            secret: vec![tag as u8; 16],
        });
        let (address, counter) = (host.addr, host.dir().join("counter"));
        let (keys, hosts) = (keys.into(), hosts.iter().map(|host| host.addr));
        match plain_esp {
            false => config(
                4500,
                Framing::Overlay(Overlay {
                    address,
                    counter,
                    keys,
                    hosts: hosts.collect(),
                    port: 4500,
                }),
            ),
            true => config(
                0,
                Framing::DockerEsp(DockerEsp {
                    address,
                    counter,
                    keys,
                    hosts: hosts.map(|host| (host, SpiHash::default())).collect(),
                }),
            ),
        }
    };
    for (host, other) in hosts.iter().zip(hosts.iter().rev()) {
        // Another table, so that the tunnel's own packets do not go through it.
        host.ok(&format!(
            "ip tuntap add {DEVICE} mode tun multi_queue vnet_hdr && ip link set {DEVICE} mtu 1400 up &&
             ip route add {} dev {DEVICE} src {} table 7 && ip rule add ipproto icmp table 7 &&
             ip rule add ipproto tcp table 7",
            other.addr, host.addr
        ));
    }
    let [h1, h2] = &hosts[..] else { panic!() };
    let capture = Background::start(h2, "tcpdump -l -n -i eth0 not arp");
    wait_until(5, "tcpdump captures", || {
        capture.output().contains("listening")
    });
    // A process ends if it gets no configuration for two seconds.
    let start = |host| {
        let mut process = Process::start(host);
        let config = configuration(host, false, [2, 1, 3]);
        process.configure(Some(&config)).unwrap();
        process
    };
    let mut processes: Vec<_> = hosts.iter().map(start).collect();
    for plain_esp in [false, true] {
        let configure = |(host, process): (&Host, &mut Process), tags| {
            let config = configuration(host, plain_esp, tags);
            process.configure(Some(&config)).unwrap();
        };
        for each in hosts.iter().zip(&mut processes) {
            configure(each, [2, 1, 3]);
        }
        wait_until(5, "the hosts reach each other", || {
            h1.sh(&format!("ping -c 1 -W 1 {}", h2.addr)).status == 0
        });
        let ping = Background::start(h1, &format!("ping -i 0.01 {}", h2.addr));
        for tags in [[3, 2, 4], [4, 3, 5], [5, 4, 6]] {
            for each in hosts.iter().zip(&mut processes) {
                configure(each, tags);
                let before = ping.lines();
                wait_until(5, "there are more answers", || ping.lines() > before + 10);
            }
        }
        let pings = ping.lines().max(200);
        eventually_eq(20, None, || {
            let output = ping.output();
            (1..=pings).find(|number| !output.contains(&format!("icmp_seq={number} ttl=")))
        });
        let without_udp = format!("{}: ESP(", h2.addr);
        let seen = whole_capture(&capture, h1, h2);
        assert_eq!(seen.contains(&without_udp), plain_esp, "{seen}");
        assert!(!seen.contains("ICMP echo"), "{seen}");
    }
    drop(capture);
    for (host, process) in hosts.iter().zip(&mut processes) {
        let config = configuration(host, false, [5, 4, 6]);
        process.configure(Some(&config)).unwrap();
    }
    h1.ok(&format!("ping -c 1 -w 20 -s 5000 {}", h2.addr));
    transfer(h1, h2, h2.addr.into());
    let status = processes[0].configure(Some(&configuration(h1, false, [5, 4, 6])));
    assert!(status.unwrap().peers[0].sent_bytes > 8_000_000);
    drop(processes);
    lab.assert_clean();
}

/// A process takes the place of the kernel on Docker's hosts, which may have no ESP here.
#[lab::test(full)]
fn hosts_tell_how_they_compute_spis() {
    let lab = TestLab::without_daemons(&[4]);
    let [h1, h2, h3, without_keys] = &lab.hosts();
    h1.ok("nft 'add table ip wall; add chain ip wall in { type filter hook input priority 0; policy drop; }; \
           add rule ip wall in ct state established accept'");
    let key = SwarmKey {
        tag: 5,
        secret: vec![7; 16],
    };
    let hashes = [(h2, SpiHash::SixteenBytes), (h3, SpiHash::FourBytes)];
    for (host, _) in hashes {
        create_device(host, "10.99.0.1/32", 1400, "10.99.0.0/16");
        host.ok(&format!("sysctl net.ipv4.conf.{DEVICE}.rp_filter=2"));
    }
    let start = |(host, hash): (&Host, SpiHash)| {
        let framing = Framing::DockerEsp(DockerEsp {
            address: host.addr,
            counter: host.dir().join("counter"),
            keys: vec![key.clone()],
            hosts: [(h1.addr, hash)].into(),
        });
        let mut process = Process::start(host);
        process.configure(Some(&config(0, framing))).unwrap();
        process
    };
    let expected = BTreeMap::from(hashes.map(|(host, hash)| (host.addr, hash)));
    // A probe waits for 300 ms, and the daemon repeats it. Each try starts new processes, because
    // a running one drops a repeated probe as a replay.
    eventually_eq(10, expected, || {
        let _processes = hashes.map(start);
        let own = h1.addr;
        let others = [h2.addr, h3.addr, without_keys.addr].into();
        let key = key.clone();
        let probe = move || tunnel::probe_spi_hashes(own, &key, &others).unwrap();
        netstate::run_in_netns(&h1.netns(), probe).unwrap()
    });
    lab.assert_clean();
}
