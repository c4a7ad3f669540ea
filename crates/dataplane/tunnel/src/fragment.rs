//! Fits the packets of the device into a path with a smaller MTU, without help from their senders.
//!
//! TCP bursts are cut into smaller segments. Other packets become IPv4 fragments, which are
//! encrypted one by one: the underlay sees whole datagrams, and the receiver's kernel reassembles.

use crate::checksum::Sum;
use crate::layout::number;
use crate::offload::{Offload, Segments};

const MORE_FRAGMENTS: u16 = 0x2000;
const OFFSET: u16 = 0x1fff;

/// Lowers the segment size of a TCP burst so that no segment is longer than `longest`.
pub fn fit_segments(packet: &[u8], mut offload: Offload, longest: usize) -> Offload {
    if let (Segments::Tcp { .. }, Some((tcp, _))) = (offload.segments, offload.checksum)
        && let Some(words) = packet.get(usize::from(tcp) + 12)
    {
        let headers = usize::from(tcp) + usize::from(words >> 4) * 4;
        let room = longest.saturating_sub(headers);
        offload.size = room.min(offload.size.into()) as u16;
    }
    offload
}

/// Cuts an IPv4 packet into fragments of at most `longest` bytes. They get `id`, unless the packet
/// is a fragment itself. Returns `None` if it is malformed.
pub fn split(packet: &[u8], longest: usize, id: u16, mut emit: impl FnMut(&[u8])) -> Option<()> {
    let (header, data) = packet.split_at_checked(usize::from(packet.first()? & 0xf) * 4)?;
    let size = longest.checked_sub(header.len())? / 8 * 8;
    let place = number(header, 6)? & (MORE_FRAGMENTS | OFFSET);
    let mut offset = usize::from(place & OFFSET) * 8;
    let end = offset + data.len();
    if header.len() < 20 || size == 0 || end > usize::from(u16::MAX) {
        return None;
    }
    for part in data.chunks(size) {
        let mut field = (offset / 8) as u16 | place & MORE_FRAGMENTS;
        offset += part.len();
        if offset < end {
            field |= MORE_FRAGMENTS;
        }
        let mut fragment = [header, part].concat();
        let len = fragment.len() as u16;
        fragment[2..4].copy_from_slice(&len.to_be_bytes());
        if place == 0 {
            fragment[4..6].copy_from_slice(&id.to_be_bytes());
        }
        fragment[6..8].copy_from_slice(&field.to_be_bytes());
        fragment[10..12].fill(0);
        let checksum = Sum::default().bytes(&fragment[..header.len()]).complement();
        fragment[10..12].copy_from_slice(&checksum);
        emit(&fragment);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragments_of_fragments_add_up_to_the_packet() {
        let mut packet: Vec<_> = (0..3001).map(|at| (at % 251) as u8).collect();
        packet[0] = 0x45;
        packet[6..8].copy_from_slice(&[0x40, 0]);
        let mut data = Vec::new();
        let mut check = |part: &[u8]| {
            assert!(part.len() <= 500 && Sum::default().bytes(&part[..20]).is_correct());
            assert_eq!(number(part, 2), Some(part.len() as u16));
            assert_eq!(number(part, 4), Some(7));
            let field = number(part, 6).unwrap();
            assert_eq!(usize::from(field & !MORE_FRAGMENTS) * 8, data.len());
            data.extend_from_slice(&part[20..]);
            assert_eq!(field & MORE_FRAGMENTS == 0, data.len() == 2981);
        };
        split(&packet, 1200, 7, |part| {
            split(part, 500, 8, &mut check).unwrap()
        })
        .unwrap();
        assert_eq!(data, packet[20..]);
    }
}
