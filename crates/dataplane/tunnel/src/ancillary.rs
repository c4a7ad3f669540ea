//! The control messages that accompany datagrams: see `cmsg(3)`.

use std::net::IpAddr;

/// A message's length, level and type.
const HEADER: usize = size_of::<libc::cmsghdr>();
const ALIGNMENT: usize = 8;
/// Room for an IPv6 address and a number.
const ROOM: usize = 64;

#[derive(Clone, Copy)]
#[repr(C, align(8))]
pub struct Ancillary {
    pub bytes: [u8; ROOM],
    pub len: usize,
}

impl Default for Ancillary {
    fn default() -> Self {
        Self {
            bytes: [0; ROOM],
            len: 0,
        }
    }
}

impl Ancillary {
    /// Sets the source address, and leaves the interface to the routes.
    pub fn with_source(source: IpAddr) -> Self {
        match source {
            IpAddr::V4(ip) => {
                let info = [[0; 4], ip.octets(), [0; 4]];
                Self::default().and(libc::SOL_IP, libc::IP_PKTINFO, info.as_flattened())
            }
            IpAddr::V6(ip) => {
                let mut info = [0; size_of::<libc::in6_pktinfo>()];
                info[..16].copy_from_slice(&ip.octets());
                Self::default().and(libc::SOL_IPV6, libc::IPV6_PKTINFO, &info)
            }
        }
    }

    /// Appends a message.
    pub fn and(mut self, level: i32, kind: i32, value: &[u8]) -> Self {
        let len = HEADER + value.len();
        let message = &mut self.bytes[self.len..][..len];
        message[..8].copy_from_slice(&len.to_ne_bytes());
        message[8..12].copy_from_slice(&level.to_ne_bytes());
        message[12..HEADER].copy_from_slice(&kind.to_ne_bytes());
        message[HEADER..].copy_from_slice(value);
        self.len += len.next_multiple_of(ALIGNMENT);
        self
    }

    /// The size of the datagrams that the kernel has joined.
    pub fn segment_size(&self) -> Option<usize> {
        Some(u32::from_ne_bytes(self.find(libc::SOL_UDP, libc::UDP_GRO)?) as usize)
    }

    pub fn destination(&self) -> Option<IpAddr> {
        if let Some([.., a, b, c, d]) = self.find::<12>(libc::SOL_IP, libc::IP_PKTINFO) {
            return Some([a, b, c, d].into());
        }
        let address = self.find::<16>(libc::SOL_IPV6, libc::IPV6_PKTINFO)?;
        Some(IpAddr::from(address).to_canonical())
    }

    /// Returns the start of a message's value.
    fn find<const N: usize>(&self, level: i32, kind: i32) -> Option<[u8; N]> {
        let name = [level, kind].map(i32::to_ne_bytes);
        let mut rest = self.bytes.get(..self.len)?;
        loop {
            let len = usize::from_ne_bytes(*rest.first_chunk()?);
            let value = rest.get(HEADER..len)?;
            if rest[8..HEADER] == *name.as_flattened() {
                return value.first_chunk().copied();
            }
            rest = rest.get(len.next_multiple_of(ALIGNMENT)..)?;
        }
    }
}
