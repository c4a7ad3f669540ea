//! Socket options and control messages (`cmsg(3)`) that neither rustix nor socket2 knows.

use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd as _};

use socket2::{MsgHdr, SockAddr, SockRef};

/// A message's length, level and type.
const HEADER: usize = size_of::<libc::cmsghdr>();
const ALIGNMENT: usize = 8;
/// Room for an IPv6 address and a number.
const ROOM: usize = 64;

pub fn set_option(socket: impl AsFd, level: i32, option: i32, value: i32) -> io::Result<()> {
    let socket = socket.as_fd().as_raw_fd();
    let len = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the kernel reads one integer, which outlives the call.
    let result = unsafe { libc::setsockopt(socket, level, option, (&raw const value).cast(), len) };
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

pub fn send(socket: &impl AsFd, to: &SockAddr, data: &[u8], control: &Ancillary) -> io::Result<()> {
    let buffers = [IoSlice::new(data)];
    let message = MsgHdr::new()
        .with_addr(to)
        .with_buffers(&buffers)
        .with_control(&control.bytes[..control.len]);
    SockRef::from(socket).sendmsg(&message, 0).map(drop)
}

/// Receives a datagram without waiting. Returns its length, its sender and its control messages.
pub fn receive(socket: impl AsFd, buffer: &mut [u8]) -> io::Result<(usize, SockAddr, Ancillary)> {
    let socket = socket.as_fd().as_raw_fd();
    let mut vector = libc::iovec {
        iov_base: buffer.as_mut_ptr().cast(),
        iov_len: buffer.len(),
    };
    let mut control = Ancillary::default();
    // SAFETY: all fields are plain data, for which zero is valid.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    message.msg_iov = &raw mut vector;
    message.msg_iovlen = 1;
    message.msg_control = control.bytes.as_mut_ptr().cast();
    message.msg_controllen = ROOM as _;
    // SAFETY: the message points to buffers of the lengths that it names, and the kernel writes an address and its length.
    let (len, from) = unsafe {
        SockAddr::try_init(|address, address_len| {
            message.msg_name = address.cast();
            message.msg_namelen = *address_len;
            let received = libc::recvmsg(socket, &raw mut message, libc::MSG_DONTWAIT);
            *address_len = message.msg_namelen;
            usize::try_from(received).map_err(|_| io::Error::last_os_error())
        })?
    };
    control.len = message.msg_controllen as _;
    Ok((len, from, control))
}

/// The control messages that accompany a datagram.
#[derive(Clone, Copy)]
#[repr(C, align(8))]
pub struct Ancillary {
    bytes: [u8; ROOM],
    len: usize,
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

    /// The destination in the datagram's header.
    pub fn destination(&self) -> Option<IpAddr> {
        if let Some([.., a, b, c, d]) = self.find::<12>(libc::SOL_IP, libc::IP_PKTINFO) {
            return Some([a, b, c, d].into());
        }
        let address = self.find::<16>(libc::SOL_IPV6, libc::IPV6_PKTINFO)?;
        Some(IpAddr::from(address).to_canonical())
    }

    /// The address of this host that answers the datagram. It differs from the destination of a broadcast.
    pub fn answering_address(&self) -> Option<IpAddr> {
        match self.find::<8>(libc::SOL_IP, libc::IP_PKTINFO) {
            Some([.., a, b, c, d]) => Some([a, b, c, d].into()),
            None => self.destination(),
        }
    }

    /// Returns the start of a message's value.
    pub(crate) fn find<const N: usize>(&self, level: i32, kind: i32) -> Option<[u8; N]> {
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
