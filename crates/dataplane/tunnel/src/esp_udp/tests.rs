//! Two hosts on loopback.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::Ordering;

use crate::config::{PairKey, SwarmKey};
use crate::layout::TCP;
use crate::pump::HEADROOM;
use crate::sockets::Sockets;
use crate::udp::Udp;
use crate::waiting;
use crate::wire::Outgoing;

use super::*;

/// A host with a socket on loopback.
struct Host {
    esp: EspUdp,
    socket: Sockets,
    dir: tempfile::TempDir,
}

const CONTROL_PORT: u16 = 6783;
/// Keys: a kind, and a number from which the secrets follow.
type Key = (KeyKind, u8);
const BOOTSTRAP: Key = (KeyKind::Bootstrap, 10);
const FIRST: Key = (KeyKind::Session, 20);
const SECOND: Key = (KeyKind::Session, 30);

fn address(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 99, 0, host)
}

fn start(config: &config::Mesh, former: Option<&EspUdp>) -> EspUdp {
    let counters = Counters::open(&config.hosts.counter).unwrap();
    EspUdp::of_older_mesh(config, counters.into(), None, former).unwrap()
}

/// Two hosts that know each other.
fn hosts() -> [Host; 2] {
    let [a, b] = [1, 2].map(|_| Udp::bind(([127, 0, 0, 1], 0).into()).unwrap());
    let (at_a, at_b) = (a.address().unwrap(), b.address().unwrap());
    [Host::new(1, a, at_b), Host::new(2, b, at_a)]
}

fn config(own: u8, keys: &[Key], endpoint: SocketAddr, dir: &Path) -> config::Mesh {
    let hosts = [own, 3 - own];
    let key = |(kind, base): &Key| {
        PairKey::new(
            *kind,
            hosts.map(address),
            hosts.map(|from| [base + from; 36]),
        )
    };
    config::Mesh {
        hosts: config::Swarm::alone(
            address(own),
            [own; 32].into(),
            dir.join("counter"),
            CONTROL_PORT,
        ),
        password: SwarmKey::default(),
        older: vec![config::Peer {
            address: address(3 - own),
            keys: keys.iter().map(key).collect(),
            endpoints: [endpoint].into(),
        }],
    }
}

/// Lets the hosts ping each other, and returns the packets that arrive at each meanwhile.
fn exchange(a: &Host, b: &Host) -> [Vec<Vec<u8>>; 2] {
    a.poll();
    b.poll();
    let mut arrived = [Vec::new(), Vec::new()];
    for _ in 0..4 {
        arrived[0].extend(a.handle(&a.datagrams()));
        arrived[1].extend(b.handle(&b.datagrams()));
    }
    arrived
}

/// Two hosts that have found each other with these keys.
fn connected(keys: &[Key]) -> [Host; 2] {
    let [mut a, mut b] = hosts();
    a.set_keys(keys, &b);
    b.set_keys(keys, &a);
    exchange(&a, &b);
    [a, b]
}

impl Host {
    fn new(own: u8, socket: Udp, endpoint: SocketAddr) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = config(own, &[FIRST], endpoint, dir.path());
        Self {
            esp: start(&config, None),
            socket: socket.into(),
            dir,
        }
    }

    fn config(&self, keys: &[Key], other: &Self) -> config::Mesh {
        let endpoint = other.socket.udp.address().unwrap();
        config(
            self.esp.address.octets()[3],
            keys,
            endpoint,
            self.dir.path(),
        )
    }

    fn set_keys(&mut self, keys: &[Key], other: &Self) {
        self.esp = start(&self.config(keys, other), Some(&self.esp));
    }

    fn peer(&self) -> &Peer {
        self.esp.peers.values().next().unwrap()
    }

    fn poll(&self) {
        let mut out = Outgoing::new();
        self.esp
            .poll(&mut Io::new(Instant::now(), &mut out, &self.socket));
    }

    fn send(&self, packet: &[u8]) {
        let mut out = Outgoing::new();
        let mut packet = packet.to_vec();
        self.esp.send(
            &mut packet,
            &Offload::default(),
            &mut Io::new(Instant::now(), &mut out, &self.socket),
        );
        out.flush(&self.socket);
    }

    /// Datagrams that have arrived.
    fn datagrams(&self) -> Vec<(Vec<u8>, SocketAddr)> {
        let mut all = Vec::new();
        let mut buffer = vec![0; 1 << 17];
        while let Ok(received) = self.socket.udp.receive(&mut buffer) {
            let datagrams = buffer[..received.len].chunks(received.size);
            all.extend(datagrams.map(|datagram| (datagram.to_vec(), received.from)));
        }
        all
    }

    /// Handles datagrams, and returns the packets in them.
    fn handle(&self, datagrams: &[(Vec<u8>, SocketAddr)]) -> Vec<Vec<u8>> {
        let mut out = Outgoing::new();
        let packets = datagrams.iter().filter_map(|(datagram, from)| {
            let mut buffer = [&[0; HEADROOM], &datagram[..]].concat();
            let range = HEADROOM..buffer.len();
            let io = &mut Io::new(Instant::now(), &mut out, &self.socket);
            let packet = self.esp.receive(&mut buffer, range, (*from).into(), io)?;
            Some(buffer[packet].to_vec())
        });
        let packets = packets.collect();
        out.flush(&self.socket);
        packets
    }
}

/// An IPv4 packet with a correct header, which the receiver writes again.
fn packet(from: u8, to: u8, data: &[u8]) -> Vec<u8> {
    let mut packet = vec![
        0x45,
        0,
        0,
        (20 + data.len()) as u8,
        0,
        0,
        DONT_FRAGMENT,
        0,
        TTL,
        1,
        0,
        0,
    ];
    packet.extend(address(from).octets());
    packet.extend(address(to).octets());
    let checksum = Sum::default().bytes(&packet).complement();
    packet[10..12].copy_from_slice(&checksum);
    packet.extend(data);
    packet
}

#[test]
fn packets_arrive_once_and_unchanged() {
    let [a, b] = hosts();
    for _ in 0..3 {
        a.poll();
        b.poll();
        a.handle(&a.datagrams());
        b.handle(&b.datagrams());
        a.handle(&a.datagrams());
    }
    assert_eq!(a.esp.status().peers[0].seen_at, a.socket.udp.address().ok());
    let sent = packet(1, 2, b"data");
    // A header that says more than the receiver knows.
    let mut fragment = packet(1, 2, b"more");
    fragment[6] = 0x20;
    a.send(&sent);
    a.send(&fragment);
    let datagrams = b.datagrams();
    assert_eq!(datagrams.len(), 2);
    assert!(!datagrams[0].0.windows(4).any(|part| part == b"data"));
    assert_eq!(b.handle(&datagrams), [sent.clone(), fragment]);
    assert_eq!(
        b.handle(&datagrams),
        [[0; 0]; 0],
        "somebody sent them again"
    );
    let mut forged = datagrams.clone();
    forged[0].0[20] ^= 1;
    assert_eq!(b.handle(&forged[..1]), [[0; 0]; 0]);
    let dropped = &b.esp.status().peers[0].dropped;
    let expected = [("forged".to_owned(), 1), ("repeated".to_owned(), 2)];
    assert_eq!(*dropped, expected.into());

    // The receiver starts again: nothing that was sent before is accepted.
    let restarted = Host::new(2, b.socket.udp, a.socket.udp.address().unwrap());
    assert_eq!(restarted.handle(&datagrams), [[0; 0]; 0]);
    restarted.poll();
    a.handle(&a.datagrams());
    restarted.handle(&restarted.datagrams());
    assert_eq!(restarted.handle(&datagrams), [[0; 0]; 0]);
    a.send(&sent);
    let datagrams = restarted.datagrams();
    assert_eq!(restarted.handle(&datagrams), [sent]);
}

#[test]
fn first_packets_wait_until_the_peer_answers() {
    let [a, b] = hosts();
    let sent = packet(1, 2, b"data");
    for _ in 0..=waiting::MOST {
        a.send(&sent);
    }
    a.poll();
    let only_ping = b.datagrams();
    assert_eq!(only_ping.len(), 1);
    let status = &a.esp.status().peers[0];
    assert_eq!(status.dropped, [("unreachable".to_owned(), 1)].into());

    b.handle(&only_ping);
    let [_, received] = exchange(&a, &b);
    assert_eq!(received, vec![sent; waiting::MOST]);
}

#[test]
fn session_keys_replace_each_other_without_losing_a_packet() {
    let [mut a, mut b] = connected(&[FIRST]);
    let steps: [(&[Key], usize); 3] = [
        (&[FIRST, BOOTSTRAP], 0),
        (&[SECOND, FIRST, BOOTSTRAP], 0),
        (&[SECOND, BOOTSTRAP], 0),
    ];
    let (there, back) = (packet(1, 2, b"there"), packet(2, 1, b"back"));
    let mut recorded = Vec::new();
    for (keys, in_use) in steps {
        // Packets are on their way while the keys change, first on one host and then on the other.
        for first in [true, false] {
            a.send(&there);
            b.send(&back);
            if first {
                a.set_keys(keys, &b);
            } else {
                b.set_keys(keys, &a);
            }
            a.send(&there);
            b.send(&back);
            let expected = [vec![back.clone(); 2], vec![there.clone(); 2]];
            assert_eq!(exchange(&a, &b), expected, "{keys:?} {first}");
        }
        for host in [&a, &b] {
            assert_eq!(host.peer().status().key.unwrap().position, in_use);
        }
        a.send(&there);
        recorded.push(b.datagrams());
    }
    // Packets that were held back on their way count only as long as their key does.
    let accepted = recorded.iter().map(|datagrams| b.handle(datagrams).len());
    assert_eq!(accepted.collect::<Vec<_>>(), [0, 1, 1]);
}

#[test]
fn bootstrap_key_carries_nothing_but_connections_between_daemons() {
    let [mut a, mut b] = connected(&[BOOTSTRAP]);
    let data = packet(1, 2, b"data");
    let mut control = packet(1, 2, &[[0x80, 0], CONTROL_PORT.to_be_bytes()].concat());
    control[9] = TCP;
    a.send(&data);
    a.send(&control);
    let [_, arrived] = exchange(&a, &b);
    assert_eq!(arrived.len(), 1);
    assert_eq!(arrived[0][IP_HEADER..], control[IP_HEADER..]);

    let mut sealed = vec![0; Esp::sealed_len(4)];
    let number = a.peer().next_number(&a.esp.counters).unwrap();
    let key = a.peer().keys.get(0).unwrap();
    key.seal(number, b"data", 1, &mut sealed).unwrap();
    assert!(
        b.handle(&[(sealed, a.socket.udp.address().unwrap())])
            .is_empty()
    );

    a.set_keys(&[FIRST, BOOTSTRAP], &b);
    b.set_keys(&[FIRST, BOOTSTRAP], &a);
    assert_eq!(exchange(&a, &b)[1], [data]);
}

#[test]
fn host_that_is_restored_with_its_memory_repeats_no_nonce_and_is_heard_again() {
    let [a, b] = connected(&[FIRST, BOOTSTRAP]);
    let data = packet(1, 2, &[0; 32]);
    let send = || {
        (0..50).for_each(|_| a.send(&data));
        b.datagrams()
    };
    let snapshot = a.peer().state.next.load(Ordering::Relaxed);
    let before = send();
    assert_eq!(b.handle(&before).len(), 50);
    a.peer().state.next.store(snapshot, Ordering::Relaxed);
    let after = send();
    assert_eq!(esp::number(&before[0].0), esp::number(&after[0].0));
    // The text is zeros, so this is the key stream. It repeats if the nonce does.
    let streams = before.iter().chain(&after).map(|(sent, _)| &sent[16..48]);
    assert_eq!(streams.collect::<BTreeSet<_>>().len(), 100);

    a.peer().state.next.store(snapshot, Ordering::Relaxed);
    a.peer().paths().check_current();
    exchange(&a, &b);
    assert_eq!(b.handle(&send()).len(), 50);
}

#[test]
fn successor_accepts_the_packets_on_their_way_and_no_older_ones_afterwards() {
    let [a, mut b] = connected(&[FIRST, BOOTSTRAP]);
    let (there, back) = (packet(1, 2, b"there"), packet(2, 1, b"back"));
    a.send(&there);
    let recorded = b.datagrams();
    assert_eq!(b.handle(&recorded).len(), 1);
    a.send(&there);
    b.esp = start(&b.config(&[FIRST, BOOTSTRAP], &a), None);
    b.esp.begin_handover(Instant::now());
    b.send(&back);
    assert_eq!(exchange(&a, &b), [[back], [there]]);
    b.esp.handover = OnceLock::new();
    b.poll();
    assert!(b.handle(&recorded).is_empty());
}

#[test]
fn packet_of_a_later_format_is_dropped() {
    let [a, b] = connected(&[FIRST]);
    a.send(&packet(1, 2, b"data"));
    let mut datagrams = b.datagrams();
    datagrams[0].0[8] |= 0xc0;
    assert!(b.handle(&datagrams).is_empty());
    assert_eq!(b.peer().status().dropped["unknown key"], 1);
}

/// The keys of a swarm's nodes after some rotations, in order of use.
fn keys(rotations: u32) -> Vec<SwarmKey> {
    let key = |age: u32| SwarmKey {
        tag: rotations + age,
        secret: vec![(rotations + age) as u8; 16],
    };
    [1, 0, 2].map(key).into()
}

fn overlay(own: u8, port: u16, rotations: u32, former: Option<&EspUdp>, dir: &Path) -> EspUdp {
    let address = |host| Ipv4Addr::new(127, 0, 0, host);
    let config = config::Overlay {
        address: address(own),
        counter: dir.join(own.to_string()),
        keys: keys(rotations),
        hosts: [address(1), address(2)].into(),
        port,
    };
    EspUdp::of_overlay(&config, None, former).unwrap()
}

#[test]
fn keys_rotate_without_losing_a_packet_and_old_ones_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let a = Udp::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let port = a.address().unwrap().port();
    let b = Udp::bind(([127, 0, 0, 2], port).into()).unwrap();
    let [mut a, mut b] = [(1, a), (2, b)].map(|(own, socket)| Host {
        esp: overlay(own, port, 0, None, dir.path()),
        socket: socket.into(),
        dir: tempfile::tempdir().unwrap(),
    });
    exchange(&a, &b);
    let data = |from: u8, to: u8| {
        let mut packet = packet(from, to, b"data");
        packet[12..20].copy_from_slice(&[127, 0, 0, from, 127, 0, 0, to]);
        packet
    };
    for rotation in 1..5 {
        // Some packets are on their way while the keys change, first on one host and then on the other.
        for first in [true, false] {
            a.send(&data(1, 2));
            b.send(&data(2, 1));
            let host = if first { &mut a } else { &mut b };
            let own = if first { 1 } else { 2 };
            host.esp = overlay(own, port, rotation, Some(&host.esp), dir.path());
            assert_eq!(a.handle(&a.datagrams()).len(), 1, "{rotation} {first}");
            assert_eq!(b.handle(&b.datagrams()).len(), 1, "{rotation} {first}");
        }
    }
    assert_eq!(a.esp.status().key.map(|key| key.tag), Some(5));

    // A host that has missed three rotations is not understood, nor does it understand the others. Then it learns the keys.
    a.esp = overlay(1, port, 7, Some(&a.esp), dir.path());
    a.send(&data(1, 2));
    b.send(&data(2, 1));
    assert_eq!(a.handle(&a.datagrams()), [[0; 0]; 0]);
    assert_eq!(b.handle(&b.datagrams()), [[0; 0]; 0]);
    let dropped = a.esp.status().peers[0].dropped.clone();
    assert_eq!(dropped, [("unknown key".to_owned(), 1)].into());
    b.esp = overlay(2, port, 7, Some(&b.esp), dir.path());
    b.send(&data(2, 1));
    assert_eq!(a.handle(&a.datagrams()).len(), 1);
}

#[test]
fn a_relay_that_has_not_answered_yet_keeps_its_address() {
    let dir = tempfile::tempdir().unwrap();
    let [at_sender, at_relay]: [SocketAddr; 2] = [2, 3].map(|port| ([127, 0, 0, 1], port).into());
    let mut config = config(1, &[FIRST], at_sender, dir.path());
    config.older.push(config::Peer {
        address: address(3),
        keys: vec![PairKey::new(
            KeyKind::Shared,
            [1, 3].map(address),
            [[7; 36], [8; 36]],
        )],
        endpoints: [at_relay].into(),
    });
    let esp = start(&config, None);
    let [sender, relay] = [2, 3].map(|host| &esp.peers[&address(host)]);
    assert!(esp.is_relay(sender, at_relay));
    assert!(!esp.is_relay(sender, at_sender));

    // Also if the sender's ping came before this host knew the relay.
    sender.paths().handle_ping(at_relay, false);
    assert!(esp.is_relay(sender, at_relay));
    assert!(!esp.is_relay(relay, at_relay));
}
