//! Long packets are cut for the network and joined again on the other host.

use std::ops::Range;

use proptest::prelude::*;

use crate::checksum::Sum;
use crate::gro::{MAX_PARTS, Merger};
use crate::gso::{Checksums, segments};
use crate::layout::{Layout, TCP, UDP};
use crate::offload::{HEADER, Offload, Segments, Tunnel};

const VXLAN_PORT: u16 = 4789;

/// A long packet as the kernel gives it to us, with the sum over the pseudo header as its checksum.
fn long_packet(protocol: u8, v6: bool, vxlan: bool, data: &[u8], size: u16) -> (Vec<u8>, Offload) {
    let ip = |inner: &[u8], protocol: u8| {
        let mut packet = match v6 {
            true => vec![0u8; 40],
            false => vec![0u8; 20],
        };
        if v6 {
            (packet[0], packet[6], packet[7]) = (0x60, protocol, 64);
            (packet[23], packet[39]) = (1, 2);
        } else {
            (packet[0], packet[8], packet[9]) = (0x45, 64, protocol);
            packet[12..20].copy_from_slice(&[10, 0, 0, 1, 10, 0, 0, 2]);
        }
        packet.extend(inner);
        packet
    };
    let mut tcp = vec![0u8; 32];
    tcp[..4].copy_from_slice(&[0x12, 0x34, 0x56, 0x78]);
    // Close to the end of the sequence numbers, 32 bytes of header, ACK and PSH.
    tcp[4..8].copy_from_slice(&[0xff, 0xff, 0xff, 0]);
    (tcp[12], tcp[13]) = (0x80, 0x18);
    // UDP has its ports in the same place.
    let header = if protocol == TCP { &tcp } else { &tcp[..8] };
    let mut packet = ip(&[header, data].concat(), protocol);
    let (mut outer_l4, mut start) = (None, 0);
    if vxlan {
        let mut udp = vec![
            0xaa,
            0xbb,
            (VXLAN_PORT >> 8) as u8,
            VXLAN_PORT as u8,
            0,
            0,
            0,
            0,
        ];
        udp.extend([8, 0, 0, 0, 0, 0x10, 1, 0]);
        udp.extend([2; 12]);
        udp.extend(if v6 { [0x86, 0xdd] } else { [8, 0] });
        udp.extend(&packet);
        let inner_len = packet.len();
        packet = ip(&udp, UDP);
        start = packet.len() - inner_len;
        outer_l4 = Some(start - 30);
    }
    let l4 = start + if v6 { 40 } else { 20 };
    let layout = Layout {
        outer_l4,
        ip: start,
        l4,
        protocol,
    };
    let len = packet.len();
    layout.set_lengths(&mut packet, len, 0);
    let pseudo_header = layout.pseudo_header(&packet, len).folded();
    packet[layout.checksum_field()].copy_from_slice(&pseudo_header);
    let offload = Offload {
        checksum: Some((l4 as u16, layout.checksum_offset() as u16)),
        segments: if protocol == TCP {
            Segments::Tcp { v6 }
        } else {
            Segments::Udp
        },
        size,
        headers: (l4 + header.len()) as u16,
        tunnel: outer_l4.map(|outer_l4| Tunnel {
            v6,
            outer_l4: outer_l4 as u16,
            inner_ip: start as u16,
        }),
    };
    (packet, offload)
}

proptest! {
    #[test]
    fn a_long_packet_arrives_as_it_was_sent(
        protocol in prop::sample::select(vec![TCP, UDP]),
        v6: bool,
        vxlan: bool,
        complete: bool,
        data in prop::collection::vec(any::<u8>(), 1..60_000),
        size in 500u16..1400,
    ) {
        let (mut packet, offload) = long_packet(protocol, v6, vxlan, &data, size);
        let original = packet.clone();
        if vxlan {
            // The kernel's VXLAN device leaves another checksum to us, which we replace by none.
            let udp = usize::from(offload.tunnel.unwrap().outer_l4);
            packet[udp + 6] = 1;
        }
        let checksums = match complete {
            true => Checksums::Complete,
            false => Checksums::Unfinished { vxlan_port: Some(VXLAN_PORT) },
        };
        let (mut buffer, mut ranges) = (Vec::new(), Vec::new());
        let cut = segments(&mut packet, &offload, checksums, |segment| {
            let layout = Layout::of(segment, Some(VXLAN_PORT)).unwrap();
            let sum = layout.pseudo_header(segment, segment.len());
            match complete || protocol == UDP {
                true => assert!(sum.bytes(&segment[layout.l4..]).is_correct()),
                false => assert_eq!(segment[layout.checksum_field()], sum.folded()),
            }
            if !v6 {
                assert!(Sum::default().bytes(&segment[..20]).is_correct());
            }
            assert!(segment.len() - layout.headers(segment).unwrap() <= size.into());
            let start = buffer.len();
            buffer.extend(segment);
            ranges.push(start..buffer.len());
        });
        prop_assert!(cut.is_some());
        let count = data.len().div_ceil(size.into());
        prop_assert_eq!(ranges.len(), count);
        let mut written = Vec::new();
        let mut write = |offload: &Offload, buffer: &[u8], parts: &[Range<usize>]| {
            let parts: Vec<_> = parts.iter().map(|part| &buffer[part.clone()]).collect();
            written.push((*offload, parts.concat()));
        };
        let mut merger = Merger::new(Some(VXLAN_PORT), true, true);
        for range in ranges {
            merger.push(&mut buffer, range, &mut write);
        }
        merger.flush(&mut buffer, &mut write);
        prop_assert_eq!(written.len(), count.div_ceil(MAX_PARTS));
        prop_assert_eq!(written[0].0.checksum, offload.checksum);
        if (2..=MAX_PARTS).contains(&count) {
            prop_assert_eq!(&written[0].0, &offload);
            prop_assert!(written[0].1 == original);
        }
    }

    #[test]
    fn datagrams_keep_their_bounds_and_their_order(
        v6: bool,
        vxlan: bool,
        sizes in prop::collection::vec(prop::sample::select(vec![0, 1, 700, 1200]), 1..100),
    ) {
        let sent: Vec<Vec<u8>> = (0..).zip(sizes).map(|(number, size)| vec![number; size]).collect();
        let mut received = Vec::new();
        let mut write = |offload: &Offload, buffer: &[u8], parts: &[Range<usize>]| {
            let parts: Vec<_> = parts.iter().map(|part| &buffer[part.clone()]).collect();
            segments(&mut parts.concat(), offload, Checksums::Complete, |packet| {
                let layout = Layout::of(packet, Some(VXLAN_PORT)).unwrap();
                received.push(packet[layout.l4 + 8..].to_vec());
            });
        };
        let mut merger = Merger::new(Some(VXLAN_PORT), true, true);
        let mut buffer = Vec::new();
        for data in &sent {
            let (mut packet, mut offload) = long_packet(UDP, v6, vxlan, data, 0);
            offload.segments = Segments::None;
            let start = buffer.len();
            segments(&mut packet, &offload, Checksums::Complete, |packet| buffer.extend(packet));
            let range = start..buffer.len();
            merger.push(&mut buffer, range, &mut write);
        }
        merger.flush(&mut buffer, &mut write);
        prop_assert!(received == sent);
    }

    /// Whatever comes from the network or the kernel.
    #[test]
    fn damaged_packets_do_no_harm(
        protocol in prop::sample::select(vec![TCP, UDP]),
        v6: bool,
        vxlan: bool,
        changes in prop::collection::vec((0usize..200, any::<u8>()), 1..6),
        header: [u8; HEADER],
        len in 0usize..3000,
    ) {
        let (mut packet, offload) = long_packet(protocol, v6, vxlan, &[7; 2500], 1000);
        for (at, value) in changes {
            packet[at] = value;
        }
        packet.truncate(len);
        let mut merger = Merger::new(Some(VXLAN_PORT), true, true);
        let mut write = |_: &Offload, _: &[u8], _: &[Range<usize>]| {};
        let mut buffer = packet.repeat(2);
        for range in [0..packet.len(), packet.len()..buffer.len()] {
            merger.push(&mut buffer, range, &mut write);
        }
        merger.flush(&mut buffer, &mut write);
        let checksums = Checksums::Unfinished { vxlan_port: Some(VXLAN_PORT) };
        segments(&mut packet.clone(), &offload, checksums, |_| {});
        if let Some(offload) = Offload::parse(&header) {
            segments(&mut packet, &offload, checksums, |_| {});
        }
    }
}
