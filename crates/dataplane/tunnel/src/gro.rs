//! GRO: merges consecutive TCP or UDP packets of a flow into one before they are written to a TUN device, which saves most of the
//! kernel's work for them. Their data stays where it was received; the kernel gathers it.

use std::ops::Range;

use crate::checksum::Sum;
use crate::layout::{Layout, MAX_HEADERS, TCP};
use crate::offload::{Offload, Segments, Tunnel};

const ACK: u8 = 0x10;
const PSH: u8 = 0x08;
/// The longest packet that the kernel takes.
const MAX_PACKET: usize = 65_535;
/// The most packets that are joined.
pub const MAX_PARTS: usize = 64;

/// Collects packets until one does not continue the last. All of them are in one buffer.
pub struct Merger {
    vxlan_port: Option<u16>,
    /// Whether packets inside VXLAN packets are joined, too.
    joins_vxlan: bool,
    joins_udp: bool,
    stream: Option<Stream>,
    /// The first packet, and the data of the others.
    parts: Vec<Range<usize>>,
}

/// A TCP or UDP packet.
struct Segment {
    layout: Layout,
    headers: usize,
    data: usize,
    tcp: Option<Tcp>,
}

#[derive(Clone, Copy)]
struct Tcp {
    sequence: u32,
    flags: u8,
}

/// Packets that have been joined.
struct Stream {
    first: Segment,
    /// The bits of the headers that are the same in all packets of a stream.
    common: [u8; MAX_HEADERS],
    /// Length of headers and data.
    len: usize,
    /// The last packet was shorter, or has to stay alone.
    complete: bool,
}

impl Merger {
    pub fn new(vxlan_port: Option<u16>, joins_vxlan: bool, joins_udp: bool) -> Self {
        Self {
            vxlan_port,
            joins_vxlan,
            joins_udp,
            stream: None,
            parts: Vec::with_capacity(MAX_PARTS),
        }
    }

    /// From now on, VXLAN packets stay as they are.
    pub fn leave_vxlan_alone(&mut self) {
        self.joins_vxlan = false;
    }

    /// Takes a packet. `write` gets those that are complete: what the kernel has to do with them, and their parts in the
    /// buffer.
    pub fn push(
        &mut self,
        buffer: &mut [u8],
        packet: Range<usize>,
        write: &mut impl FnMut(&Offload, &[u8], &[Range<usize>]),
    ) {
        let next = Layout::of(&buffer[packet.clone()], self.vxlan_port)
            .filter(|layout| layout.protocol == TCP || self.joins_udp)
            .and_then(|layout| Segment::parse(&buffer[packet.clone()], layout));
        let Some(next) = next else {
            self.flush(buffer, write);
            return write(&Offload::default(), buffer, std::slice::from_ref(&packet));
        };
        let data = packet.end - next.data..packet.end;
        if let (Some(stream), Some(first)) = (&mut self.stream, self.parts.first())
            && self.parts.len() < MAX_PARTS
            && stream.continues_with(&next, &buffer[first.start..], &buffer[packet.start..])
        {
            stream.len += next.data;
            stream.complete = next.data < stream.first.data;
            if let Some(tcp) = next.tcp {
                buffer[first.start + next.layout.l4 + 13] |= tcp.flags;
            }
            return self.parts.push(data);
        }
        self.flush(buffer, write);
        let vxlan = next.layout.outer_l4.is_some();
        self.stream = Some(Stream {
            common: next.common_bits(&buffer[packet.clone()]),
            len: packet.len(),
            complete: !next.may_be_joined() || (vxlan && !self.joins_vxlan),
            first: next,
        });
        self.parts.push(packet);
    }

    /// Passes on what has been collected.
    pub fn flush(
        &mut self,
        buffer: &mut [u8],
        write: &mut impl FnMut(&Offload, &[u8], &[Range<usize>]),
    ) {
        if let (Some(stream), Some(first)) = (self.stream.take(), self.parts.first()) {
            let offload = stream.finish(&mut buffer[first.clone()]);
            write(&offload, buffer, &self.parts);
        }
        self.parts.clear();
    }
}

impl Segment {
    /// Returns `None` if the packet must be delivered as it is.
    fn parse(packet: &[u8], layout: Layout) -> Option<Self> {
        let headers = layout.headers(packet)?;
        let l4 = packet.get(layout.l4..headers)?;
        let tcp = (layout.protocol == TCP).then(|| Tcp {
            sequence: u32::from_be_bytes([l4[4], l4[5], l4[6], l4[7]]),
            flags: l4[13],
        });
        // A checksum that another tunnel has left to us is the sum over the pseudo header. A complete one has this value only by
        // chance, and then it does no harm to compute it again.
        let sum = layout.pseudo_header(packet, packet.len());
        let unfinished = tcp.is_some() && packet[layout.checksum_field()] == sum.folded();
        if !unfinished && !sum.bytes(&packet[layout.l4..]).is_correct() {
            return None;
        }
        Some(Self {
            layout,
            headers,
            data: packet.len() - headers,
            tcp,
        })
    }

    fn may_be_joined(&self) -> bool {
        self.data > 0 && self.tcp.is_none_or(|tcp| tcp.flags & !PSH == ACK)
    }

    /// Zero where packets of one stream differ.
    fn common_bits(&self, packet: &[u8]) -> [u8; MAX_HEADERS] {
        let mut common = [0xff; MAX_HEADERS];
        let Layout { ip, l4, .. } = self.layout;
        let outer = self.layout.outer_l4.map(|udp| {
            common[udp + 4..udp + 6].fill(0);
            0
        });
        for ip in outer.into_iter().chain([ip]) {
            // Length, ID and checksum of IPv4; length of IPv6.
            match packet[ip] >> 4 {
                4 => {
                    common[ip + 2..ip + 6].fill(0);
                    common[ip + 10..ip + 12].fill(0);
                }
                _ => common[ip + 4..ip + 6].fill(0),
            }
        }
        // The sequence number of TCP; length and checksum of UDP.
        common[l4 + 4..l4 + 8].fill(0);
        if self.tcp.is_some() {
            common[l4 + 13] = 0;
            common[l4 + 16..l4 + 18].fill(0);
        }
        common
    }
}

impl Stream {
    /// Both slices begin with a packet's headers.
    fn continues_with(&self, next: &Segment, first: &[u8], packet: &[u8]) -> bool {
        let data = self.len - self.first.headers;
        let leaves_gap =
            |(first, next): (Tcp, Tcp)| next.sequence != first.sequence.wrapping_add(data as u32);
        if self.complete
            || !next.may_be_joined()
            || next.layout != self.first.layout
            || next.headers != self.first.headers
            || next.data > self.first.data
            || self.first.tcp.zip(next.tcp).is_some_and(leaves_gap)
            || self.len + next.data > MAX_PACKET
        {
            return false;
        }
        // Slices of one length, so that the compiler uses vector instructions.
        let len = next.headers;
        let bytes = first[..len].iter().zip(&packet[..len]);
        let bytes = bytes.zip(&self.common[..len]);
        bytes.fold(0, |all, ((a, b), common)| all | (a ^ b) & common) == 0
    }

    /// Corrects the headers of the first packet, and says how the kernel can cut the joined packet again.
    fn finish(&self, packet: &mut [u8]) -> Offload {
        let Segment {
            layout,
            headers,
            data,
            ..
        } = self.first;
        let is_joined = self.len > headers + data;
        if is_joined {
            layout.set_lengths(&mut packet[..headers], self.len, 0);
        }
        // The kernel computes the checksum if the packet leaves the host.
        let pseudo_header: Sum = layout.pseudo_header(packet, self.len);
        packet[layout.checksum_field()].copy_from_slice(&pseudo_header.folded());
        let checksum = Some((layout.l4 as u16, layout.checksum_offset() as u16));
        if !is_joined {
            return Offload {
                checksum,
                ..Offload::default()
            };
        }
        Offload {
            checksum,
            segments: if layout.protocol == TCP {
                Segments::Tcp {
                    v6: packet[layout.ip] >> 4 == 6,
                }
            } else {
                Segments::Udp
            },
            size: data as u16,
            headers: headers as u16,
            tunnel: layout.outer_l4.map(|outer_l4| Tunnel {
                v6: packet[0] >> 4 == 6,
                outer_l4: outer_l4 as u16,
                inner_ip: layout.ip as u16,
            }),
        }
    }
}
