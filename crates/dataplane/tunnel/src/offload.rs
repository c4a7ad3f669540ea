//! The header that the kernel puts before each packet of a TUN device (`struct virtio_net_hdr_v1_hash_tunnel`): which work on
//! the packet is still to be done, above all cutting it into segments.

pub const HEADER: usize = 24;

const NEEDS_CHECKSUM: u8 = 1;
const TCP_V4: u8 = 1;
const TCP_V6: u8 = 4;
const UDP_SEGMENTS: u8 = 5;
const TUNNEL_OVER_V4: u8 = 0x20;
const TUNNEL_OVER_V6: u8 = 0x40;
/// The TCP header has the flag CWR, which only the first segment keeps.
const ECN: u8 = 0x80;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Segments {
    #[default]
    None,
    Tcp {
        v6: bool,
    },
    Udp,
}

/// Work that is left to whoever handles the packet next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Offload {
    /// Start of the data whose checksum is missing, and where it belongs after that start. The field holds the sum over the
    /// pseudo header.
    pub checksum: Option<(u16, u16)>,
    pub segments: Segments,
    /// Length of the data in each segment.
    pub size: u16,
    pub headers: u16,
    pub tunnel: Option<Tunnel>,
}

/// The segments are inside packets of a UDP tunnel such as VXLAN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tunnel {
    pub v6: bool,
    /// Start of the outer UDP header.
    pub outer_l4: u16,
    /// Start of the inner IP header.
    pub inner_ip: u16,
}

impl Offload {
    /// Returns `None` for a kind of segment that we did not ask the kernel for.
    pub fn parse(header: &[u8; HEADER]) -> Option<Self> {
        let number = |at: usize| u16::from_le_bytes([header[at], header[at + 1]]);
        let kind = header[1];
        let tunnel = kind & (TUNNEL_OVER_V4 | TUNNEL_OVER_V6);
        let segments = match kind & !tunnel & !ECN {
            0 => Segments::None,
            TCP_V4 => Segments::Tcp { v6: false },
            TCP_V6 => Segments::Tcp { v6: true },
            UDP_SEGMENTS => Segments::Udp,
            _ => return None,
        };
        Some(Self {
            checksum: (header[0] & NEEDS_CHECKSUM != 0).then(|| (number(6), number(8))),
            segments,
            size: number(4),
            headers: number(2),
            tunnel: (tunnel != 0).then(|| Tunnel {
                v6: tunnel == TUNNEL_OVER_V6,
                outer_l4: number(20),
                inner_ip: number(22),
            }),
        })
    }

    pub fn encode(&self) -> [u8; HEADER] {
        let mut header = [0; HEADER];
        let mut set = |at: usize, value: u16| {
            header[at..at + 2].copy_from_slice(&value.to_le_bytes());
        };
        set(2, self.headers);
        set(4, self.size);
        if let Some((start, offset)) = self.checksum {
            set(6, start);
            set(8, offset);
        }
        let mut kind = match self.segments {
            Segments::None => 0,
            Segments::Tcp { v6: false } => TCP_V4,
            Segments::Tcp { v6: true } => TCP_V6,
            Segments::Udp => UDP_SEGMENTS,
        };
        if let Some(tunnel) = self.tunnel {
            set(20, tunnel.outer_l4);
            set(22, tunnel.inner_ip);
            kind |= match tunnel.v6 {
                true => TUNNEL_OVER_V6,
                false => TUNNEL_OVER_V4,
            };
        }
        header[1] = kind;
        header[0] = self.checksum.map_or(0, |_| NEEDS_CHECKSUM);
        header
    }
}
