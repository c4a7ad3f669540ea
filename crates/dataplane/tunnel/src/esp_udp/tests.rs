//! Two hosts of an encrypted overlay network, on loopback.

use std::net::{SocketAddr, SocketAddrV4};
use std::sync::atomic::Ordering;

use crate::config::SwarmKey;
use crate::pump::HEADROOM;
use crate::replay::FAR_AHEAD;
use crate::sockets::Sockets;
use crate::udp::Udp;
use crate::waiting;
use crate::wire::Outgoing;

use super::*;

const NOTHING: [[u8; 0]; 0] = [];

/// A host with a socket on loopback.
struct Host {
    config: config::Overlay,
    esp: EspUdp,
    socket: Sockets,
    _dir: tempfile::TempDir,
}

fn address(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 0, host)
}

/// The keys of a swarm's nodes after some rotations, in order of use.
fn keys(rotations: u32) -> Vec<SwarmKey> {
    let key = |age: u32| SwarmKey {
        tag: rotations + age,
        secret: vec![(rotations + age) as u8; 16],
    };
    [1, 0, 2].map(key).into()
}

/// Two hosts that know each other.
fn hosts() -> [Host; 2] {
    let a = Host::new(SocketAddrV4::new(address(1), 0));
    let b = Host::new(SocketAddrV4::new(address(2), a.config.port));
    [a, b]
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

/// Two hosts that have found each other.
fn connected() -> [Host; 2] {
    let [a, b] = hosts();
    exchange(&a, &b);
    [a, b]
}

impl Host {
    fn new(at: SocketAddrV4) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let socket = Udp::bind(at.into()).unwrap();
        let config = config::Overlay {
            address: *at.ip(),
            counter: dir.path().join("counter"),
            keys: keys(0),
            hosts: [address(1), address(2)].into(),
            port: socket.address().unwrap().port(),
        };
        Self {
            esp: EspUdp::of_overlay(&config, None, None).unwrap(),
            config,
            socket: socket.into(),
            _dir: dir,
        }
    }

    fn set_keys(&mut self, rotations: u32) {
        self.config.keys = keys(rotations);
        self.esp = EspUdp::of_overlay(&self.config, None, Some(&self.esp)).unwrap();
    }

    fn restart(&mut self) {
        self.esp = EspUdp::of_overlay(&self.config, None, None).unwrap();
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
    let [a, mut b] = connected();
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
    assert_eq!(b.handle(&datagrams), NOTHING, "somebody sent them again");
    let mut forged = datagrams.clone();
    forged[0].0[20] ^= 1;
    assert_eq!(b.handle(&forged[..1]), NOTHING);
    let dropped = &b.esp.status().peers[0].dropped;
    let expected = [("forged".to_owned(), 1), ("repeated".to_owned(), 2)];
    assert_eq!(*dropped, expected.into());

    // The receiver starts again: nothing that was sent before is accepted.
    b.restart();
    assert_eq!(b.handle(&datagrams), NOTHING);
    b.poll();
    a.handle(&a.datagrams());
    b.handle(&b.datagrams());
    assert_eq!(b.handle(&datagrams), NOTHING);
    a.send(&sent);
    let datagrams = b.datagrams();
    assert_eq!(b.handle(&datagrams), [sent]);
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
fn a_peer_sends_only_from_its_own_address_to_that_of_this_host() {
    let [a, b] = connected();
    let key = Esp::new(&a.config.keys[0].association(address(1), address(2))).unwrap();
    for (from, to, count) in [(1, 2, 1), (3, 2, 0), (1, 3, 0)] {
        let inner = packet(from, to, b"data");
        let number = a.peer().next_number(&a.esp.counters).unwrap();
        let mut sealed = vec![0; Esp::sealed_len(inner.len())];
        key.seal(number, &inner, IPV4, &mut sealed).unwrap();
        let arrived = b.handle(&[(sealed, a.socket.udp.address().unwrap())]);
        assert_eq!(arrived.len(), count, "from {from} to {to}");
    }
}

#[test]
fn a_host_whose_numbers_go_far_back_is_heard_after_its_next_answer() {
    let [a, b] = connected();
    let data = packet(1, 2, b"data");
    let is_heard = || {
        a.send(&data);
        !b.handle(&b.datagrams()).is_empty()
    };
    let next = &a.peer().next;
    let before = next.fetch_add(2 * FAR_AHEAD, Ordering::Relaxed);
    assert!(is_heard());
    next.store(before, Ordering::Relaxed);
    assert!(!is_heard());
    b.peer().paths().check_current();
    exchange(&a, &b);
    assert!(is_heard());
}

#[test]
fn packet_of_another_format_is_dropped() {
    let [a, b] = connected();
    for format in 1..4 {
        a.send(&packet(1, 2, b"data"));
        let mut datagrams = b.datagrams();
        datagrams[0].0[8] |= format << 6;
        assert_eq!(b.handle(&datagrams), NOTHING);
    }
    assert_eq!(b.peer().status().dropped["unknown key"], 3);
}

#[test]
fn keys_rotate_without_losing_a_packet_and_old_ones_are_refused() {
    let [mut a, mut b] = connected();
    let there = packet(1, 2, b"there");
    let back = packet(2, 1, b"back");
    let mut held_back = Vec::new();
    for rotation in 1..5 {
        // Some packets are on their way while the keys change, first on one host and then on the other.
        for first in [true, false] {
            a.send(&there);
            b.send(&back);
            let host = if first { &mut a } else { &mut b };
            host.set_keys(rotation);
            a.send(&there);
            b.send(&back);
            let expected = [vec![back.clone(); 2], vec![there.clone(); 2]];
            assert_eq!(exchange(&a, &b), expected, "{rotation} {first}");
        }
        a.send(&there);
        held_back.push(b.datagrams());
    }
    assert_eq!(a.esp.status().key.map(|key| key.tag), Some(5));
    // Packets that were held back on their way count only as long as their key does.
    let accepted = held_back.iter().map(|datagrams| b.handle(datagrams).len());
    assert_eq!(accepted.collect::<Vec<_>>(), [0, 0, 1, 1]);

    // A host that has missed three rotations is not understood, nor does it understand the others. Then it learns the keys.
    a.set_keys(7);
    a.send(&there);
    b.send(&back);
    assert_eq!(a.handle(&a.datagrams()), NOTHING);
    assert_eq!(b.handle(&b.datagrams()), NOTHING);
    let dropped = a.esp.status().peers[0].dropped.clone();
    assert_eq!(dropped, [("unknown key".to_owned(), 1)].into());
    b.set_keys(7);
    b.send(&back);
    assert_eq!(a.handle(&a.datagrams()), [back]);
}
