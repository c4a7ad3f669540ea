//! Fuzz targets for the `tunnel` crate. Neither the network, nor another host that has the keys, nor the TUN device can cause a
//! panic.
//!
//! Input is a sequence of `type ‖ u16 length ‖ bytes`. Types are 0 for a datagram, 1 for the contents of an encrypted one, and 2 for
//! a packet of the device.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use tunnel::fuzzing::Tunnel;
use tunnel::{Association, Framing, KeyKind, Mesh, PairKey, Peer, Plain};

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
    let other = UdpSocket::bind("127.0.0.1:0").unwrap();
    let from = other.local_addr().unwrap();
    let keys = Association::in_mesh(OTHER, OWN, [7; 36]);
    let dir = tempfile::tempdir().unwrap();
    let config = Framing::Mesh(Mesh {
        address: OWN,
        counter: dir.path().join("counter"),
        control_port: 6783,
        peers: vec![Peer {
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
    tunnel.poll();
    let mut ping = [0; 100];
    other.recv(&mut ping).unwrap();
    // Type, number of the ping, address, port, padding, and no next header.
    let answer = [&[2], &ping[8..HEADER], &[0; 18], &[0, 59]].concat();
    let mut number = 1 << 40;
    tunnel.receive(&[seal(&keys, number, &answer)], from);
    assert_eq!(tunnel.status().peers[0].endpoint, Some(from));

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
    tunnel.poll();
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
