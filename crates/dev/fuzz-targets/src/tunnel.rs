//! Fuzz targets for the `tunnel` crate. Neither the network, nor another host that has the keys, nor the TUN device can cause a
//! panic.
//!
//! Input is a sequence of `type ‖ u16 length ‖ bytes`. Types are 0 for a datagram, 1 for the contents of an encrypted one, and 2 for
//! a packet of the device.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use tunnel::fuzzing::{Tunnel, association};
use tunnel::{Association, Framing, HostKey, Mesh, Overlay, Plain, Swarm, SwarmKey, SwarmPeer};

const PORT: u16 = 6783;
const VXLAN_PORT: u16 = 6784;
const OWN: Ipv4Addr = Ipv4Addr::new(240, 67, 0, 1);
const OTHER: Ipv4Addr = Ipv4Addr::new(240, 67, 0, 2);
const HEADER: usize = 16;

fn inputs(mut data: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let ([kind, high, low], rest) = data.split_first_chunk::<3>()?;
        let len = usize::from(u16::from_be_bytes([*high, *low])).min(rest.len());
        let (bytes, rest) = rest.split_at(len);
        data = rest;
        Some((kind % 3, bytes))
    })
}

/// Encrypts the contents of an ESP packet, which end with the length of the padding and the next header (RFC 4106).
fn seal(association: &Association, number: u64, contents: &[u8]) -> Vec<u8> {
    let mut packet = association.spi.to_be_bytes().to_vec();
    packet.extend((number as u32).to_be_bytes());
    let mut text = contents.to_vec();
    let mut nonce = [0; 12];
    nonce[..4].copy_from_slice(&association.salt);
    nonce[4..].copy_from_slice(&number.to_be_bytes());
    let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &association.key).unwrap());
    let nonce = Nonce::assume_unique_for_key(nonce);
    let tag = key.seal_in_place_separate_tag(nonce, Aad::from(&packet), &mut text);
    packet.extend(number.to_be_bytes());
    packet.extend(text);
    packet.extend(tag.unwrap().as_ref());
    packet
}

/// A host of an encrypted overlay network, and another one that answers its first ping.
pub fn overlay(data: &[u8]) {
    let from = SocketAddr::from((OTHER, PORT));
    let keys = [1, 2, 3].map(|tag| SwarmKey {
        tag,
        secret: vec![tag as u8; 16],
    });
    let incoming = keys.each_ref().map(|key| association(key, OTHER, OWN));
    let dir = tempfile::tempdir().unwrap();
    let config = Framing::Overlay(Overlay {
        address: OWN,
        counter: dir.path().join("counter"),
        keys: keys.into(),
        hosts: [OWN, OTHER].into(),
        port: PORT,
    });
    let mut tunnel = Tunnel::new(config, VXLAN_PORT).unwrap();
    tunnel.poll(Duration::ZERO);
    let ping = tunnel.sent().remove(0);
    // Type, number of the ping, address, port, padding, and no next header.
    let answer = [&[2], &ping[8..HEADER], &[0; 18], &[0, 59]].concat();
    let mut number = 1 << 40;
    tunnel.receive(&[seal(&incoming[0], number, &answer)], from);
    assert_eq!(tunnel.status().peers[0].endpoint, Some(from));

    let mut datagrams = Vec::new();
    for ((kind, bytes), key) in inputs(data).zip(incoming.iter().cycle()) {
        match kind {
            0 => datagrams.push(bytes.to_vec()),
            1 => {
                number += 1;
                datagrams.push(seal(key, number, bytes));
            }
            _ => tunnel.send(bytes),
        }
    }
    assert_come_from(&tunnel.receive(&datagrams, from), OTHER);
    tunnel.poll(Duration::ZERO);
}

/// Checks that packets for the device have the source of the only host that has the keys.
fn assert_come_from(packets: &[Vec<u8>], host: Ipv4Addr) {
    for packet in packets {
        assert_eq!(packet.get(12..16), Some(&host.octets()[..]));
    }
}

fn endpoint(node: Ipv4Addr) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, node.octets()[3]], PORT))
}

/// Returns the tunnels of [`OWN`] and [`OTHER`], once they have a session.
fn connect(dir: &Path, framing: fn(Swarm) -> Framing) -> [Tunnel; 2] {
    let key = |node: Ipv4Addr| HostKey::from([node.octets()[3]; 32]);
    let [mut own, mut other] = [(OWN, OTHER), (OTHER, OWN)].map(|(address, peer)| {
        let config = Swarm {
            address,
            key: key(address),
            counter: dir.join("counter"),
            tcp_port: PORT,
            excluded_interfaces: Vec::new(),
            accepts_tcp: true,
            relay_rank: Some(0),
            peers: vec![SwarmPeer {
                address: peer,
                public_key: key(peer).public().unwrap(),
                endpoints: [endpoint(peer)].into(),
                accepts_tcp: true,
                relay_rank: Some(0),
            }],
            probed: [peer].into(),
        };
        Tunnel::new(framing(config), VXLAN_PORT).unwrap()
    });
    exchange(&mut own, &mut other);
    let path = own.status().peers.remove(0).path.unwrap();
    assert!(path.key_age.is_some());
    [own, other]
}

fn exchange(own: &mut Tunnel, other: &mut Tunnel) {
    own.poll(Duration::from_millis(100));
    other.poll(Duration::from_millis(100));
    assert_come_from(&other.receive(&own.sent(), endpoint(OWN)), OWN);
    // The other node's device sends nothing, and a message never counts as data.
    assert!(own.receive(&other.sent(), endpoint(OTHER)).is_empty());
}

/// Two hosts of a mesh that have a session. Type 1 is data under its key, followed by a byte that is ignored and the next header.
pub fn mesh(data: &[u8]) {
    let dir = tempfile::tempdir().unwrap();
    let [mut own, mut other] = connect(dir.path(), |hosts| {
        let password = SwarmKey {
            tag: 0,
            secret: vec![7; 32],
        };
        Framing::Mesh(Mesh { hosts, password })
    });
    exchange(&mut own, &mut other);
    let first = other.seal_data(OWN, b"data", 1).unwrap();
    assert_eq!(own.receive(&[first], endpoint(OTHER)).len(), 1);

    let mut datagrams = Vec::new();
    for (kind, bytes) in inputs(data) {
        match (kind, bytes) {
            (1, [data @ .., _, next_header]) => {
                datagrams.push(other.seal_data(OWN, data, *next_header).unwrap());
            }
            (2, _) => own.send(bytes),
            _ => datagrams.push(bytes.to_vec()),
        }
    }
    assert_come_from(&own.receive(&datagrams, endpoint(OTHER)), OTHER);
    exchange(&mut own, &mut other);
}

/// Two nodes of a swarm that have a session. Type 1 is a message between their tunnels.
pub fn swarm(data: &[u8]) {
    let dir = tempfile::tempdir().unwrap();
    let [mut own, mut other] = connect(dir.path(), Framing::Swarm);
    for (kind, bytes) in inputs(data) {
        let datagram = match kind {
            0 => Some(bytes.to_vec()),
            1 => other.seal_message(OWN, bytes),
            _ => {
                own.send(bytes);
                None
            }
        };
        assert!(own.receive(datagram.as_slice(), endpoint(OTHER)).is_empty());
        exchange(&mut own, &mut other);
    }
    own.status();
}

/// A host that sends packets as they are, as flannel does.
pub fn plain(data: &[u8]) {
    let other = SocketAddr::from(([127, 0, 0, 1], 9));
    let config = Framing::Plain(Plain {
        routes: [("0.0.0.0/0".parse().unwrap(), other)].into(),
    });
    let mut tunnel = Tunnel::new(config, VXLAN_PORT).unwrap();
    let mut datagrams = Vec::new();
    for (kind, bytes) in inputs(data) {
        match kind {
            2 => tunnel.send(bytes),
            _ => datagrams.push(bytes.to_vec()),
        }
    }
    tunnel.receive(&datagrams, other);
}
