//! Fuzz targets for the `tunnel` crate. Neither the network, nor another host that has the keys, nor the TUN device can cause a
//! panic.
//!
//! Input is a sequence of `type ‖ u16 length ‖ bytes`. Types are 0 for a datagram, 1 for the contents of an encrypted one, and 2 for
//! a packet of the device.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use tunnel::fuzzing::Tunnel;
use tunnel::{
    Association, Framing, HostKey, KeyKind, Mesh, PairKey, Peer, Plain, Swarm, SwarmPeer,
};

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
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &association.key).unwrap());
    let nonce = Nonce::assume_unique_for_key(nonce);
    let tag = key.seal_in_place_separate_tag(nonce, Aad::from(&packet), &mut text);
    packet.extend(number.to_be_bytes());
    packet.extend(text);
    packet.extend(tag.unwrap().as_ref());
    packet
}

/// A host of a mesh, and another one that answers its first ping.
pub fn mesh(data: &[u8]) {
    let from = SocketAddr::from(([192, 0, 2, 2], 6783));
    let keys = Association::in_mesh(OTHER, OWN, [7; 36]);
    let dir = tempfile::tempdir().unwrap();
    let config = Framing::Mesh(Mesh {
        hosts: Swarm::alone(OWN, [1; 32].into(), dir.path().join("counter"), 6783),
        password: Default::default(),
        older: vec![Peer {
            address: OTHER,
            keys: [
                (KeyKind::Shared, 7),
                (KeyKind::Session, 9),
                (KeyKind::Session, 11),
            ]
            .map(|(kind, n)| PairKey::new(kind, [OWN, OTHER], [[n + 1; 36], [n; 36]]))
            .into(),
            endpoints: [from].into(),
        }],
    });
    let mut tunnel = Tunnel::new(config, VXLAN_PORT).unwrap();
    tunnel.poll(Duration::ZERO);
    let ping = tunnel.sent().remove(0);
    // Type, number of the ping, address, port, padding, and no next header.
    let answer = [&[2], &ping[8..HEADER], &[0; 18], &[0, 59]].concat();
    let mut number = 1 << 40;
    tunnel.receive(&[seal(&keys, number, &answer)], from);
    assert_eq!(tunnel.status().older[0].endpoint, Some(from));

    let mut datagrams = Vec::new();
    for (kind, bytes) in inputs(data) {
        match kind {
            0 => datagrams.push(bytes.to_vec()),
            1 => {
                number += 1;
                datagrams.push(seal(&keys, number, bytes));
            }
            _ => tunnel.send(bytes),
        }
    }
    for packet in tunnel.receive(&datagrams, from) {
        // The only host that has the keys.
        let source = packet.get(12..16);
        assert_eq!(source, Some(&OTHER.octets()[..]));
    }
    tunnel.poll(Duration::ZERO);
}

/// Two nodes of a swarm that have a session. Type 1 is a message between their tunnels.
pub fn swarm(data: &[u8]) {
    let dir = tempfile::tempdir().unwrap();
    let key = |node: Ipv4Addr| HostKey::from([node.octets()[3]; 32]);
    let endpoint = |node: Ipv4Addr| SocketAddr::from(([192, 0, 2, node.octets()[3]], 6783));
    let [mut own, mut other] = [(OWN, OTHER), (OTHER, OWN)].map(|(address, peer)| {
        let config = Swarm {
            address,
            key: key(address),
            counter: dir.path().join("counter"),
            tcp_port: 6783,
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
        Tunnel::new(Framing::Swarm(config), VXLAN_PORT).unwrap()
    });
    let exchange = |own: &mut Tunnel, other: &mut Tunnel| {
        own.poll(Duration::from_millis(100));
        other.poll(Duration::from_millis(100));
        for packet in other.receive(&own.sent(), endpoint(OWN)) {
            assert_eq!(packet.get(12..16), Some(&OWN.octets()[..]));
        }
        // The other node's device sends nothing, and a message never counts as data.
        assert!(own.receive(&other.sent(), endpoint(OTHER)).is_empty());
    };
    exchange(&mut own, &mut other);
    let path = own.status().peers.remove(0).path.unwrap();
    assert!(path.key_age.is_some());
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
