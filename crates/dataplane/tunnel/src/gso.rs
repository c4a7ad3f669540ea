//! GSO: splits the large packets of a TUN device into packets that fit the MTU.

use crate::checksum::Sum;
use crate::layout::{Layout, MAX_HEADERS, TCP, UDP, number};
use crate::offload::{Offload, Segments};

const FIN: u8 = 0x01;
const PSH: u8 = 0x08;
const CWR: u8 = 0x80;

/// Whether TCP checksums are computed here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checksums {
    Complete,
    /// A checksum field holds the sum over the pseudo header, as between the kernel and network devices that complete it. Only for
    /// receivers that recognise such packets (see `gro`), and if something else protects them on their way.
    Unfinished {
        vxlan_port: Option<u16>,
    },
}

/// Does the work that the kernel left to us: passes each packet to `emit`, with correct lengths and checksums. Returns `None`,
/// before the first packet, if `packet` and `offload` do not fit together.
pub fn segments(
    packet: &mut [u8],
    offload: &Offload,
    checksums: Checksums,
    mut emit: impl FnMut(&[u8]),
) -> Option<()> {
    let protocol = match offload.segments {
        Segments::None => {
            complete_checksum(packet, offload)?;
            emit(packet);
            return Some(());
        }
        Segments::Tcp { .. } => TCP,
        Segments::Udp => UDP,
    };
    let (start, _) = offload.checksum?;
    let layout = Layout {
        outer_l4: offload.tunnel.map(|tunnel| tunnel.outer_l4.into()),
        ip: offload.tunnel.map_or(0, |tunnel| tunnel.inner_ip.into()),
        l4: start.into(),
        protocol,
    };
    let data = layout.headers(packet)?;
    let mut copy = [0; MAX_HEADERS];
    let headers = copy.get_mut(..data)?;
    headers.copy_from_slice(packet.get(..data)?);
    let size = usize::from(offload.size);
    if !layout.is_valid(headers) || size == 0 || data == packet.len() {
        return None;
    }
    if let Some(udp) = layout.outer_l4 {
        // No checksum: the one of the inner packet covers all that matters.
        headers[udp + 6..udp + 8].fill(0);
        packet[udp + 6..udp + 8].fill(0);
    }
    let sequence = number(headers, layout.l4 + 4).zip(number(headers, layout.l4 + 6));
    let (high, low) = sequence?;
    let mut sequence = u32::from(high) << 16 | u32::from(low);
    let flags = headers.get(layout.l4 + 13).copied().unwrap_or_default();
    let unfinished = match checksums {
        Checksums::Complete => false,
        Checksums::Unfinished { vxlan_port } => {
            protocol == TCP && Layout::of(packet, vxlan_port) == Some(layout)
        }
    };
    let total = packet.len();
    for start in (data..total).step_by(size) {
        let (is_first, end) = (start == data, total.min(start + size));
        // The headers go directly before their data, over the end of the former segment.
        let segment = &mut packet[start - data..end];
        layout.set_lengths(headers, segment.len(), u16::from(!is_first));
        if protocol == TCP {
            headers[layout.l4 + 4..layout.l4 + 8].copy_from_slice(&sequence.to_be_bytes());
            sequence = sequence.wrapping_add(size as u32);
            let not_first = if is_first { 0 } else { CWR };
            let not_last = if end < total { FIN | PSH } else { 0 };
            headers[layout.l4 + 13] = flags & !not_first & !not_last;
        }
        let pseudo_header = layout.pseudo_header(headers, segment.len());
        headers[layout.checksum_field()].copy_from_slice(&pseudo_header.folded());
        segment[..data].copy_from_slice(headers);
        if !unfinished {
            // The field already holds the sum over the pseudo header.
            let sum = Sum::default().bytes(&segment[layout.l4..]);
            segment[layout.checksum_field()].copy_from_slice(&field(sum, protocol));
        }
        emit(segment);
    }
    Some(())
}

/// Computes the checksum of a single packet, if the kernel left it to us.
fn complete_checksum(packet: &mut [u8], offload: &Offload) -> Option<()> {
    let Some((start, offset)) = offload.checksum else {
        return Some(());
    };
    let covered = packet.get_mut(usize::from(start)..)?;
    let sum = Sum::default().bytes(covered);
    let field = covered.get_mut(usize::from(offset)..usize::from(offset) + 2)?;
    // Zero would mean that a UDP packet has no checksum. In TCP, both values are zero.
    field.copy_from_slice(&self::field(sum, UDP));
    Some(())
}

fn field(sum: Sum, protocol: u8) -> [u8; 2] {
    match sum.complement() {
        [0, 0] if protocol == UDP => [0xff; 2],
        checksum => checksum,
    }
}

impl Layout {
    /// Whether all headers lie inside `headers`, in order. The kernel says where they are; a mistake must not stop us.
    fn is_valid(&self, headers: &[u8]) -> bool {
        let ip_len = |at: usize| match headers.get(at).map(|first| first >> 4) {
            Some(4) => 20,
            Some(6) => 40,
            _ => usize::MAX / 2,
        };
        let inner = self.ip + ip_len(self.ip) <= self.l4;
        let outer = self
            .outer_l4
            .is_none_or(|l4| ip_len(0) <= l4 && l4 + 8 <= self.ip);
        inner && outer && self.l4 < headers.len()
    }
}
