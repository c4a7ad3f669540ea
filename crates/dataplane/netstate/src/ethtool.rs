//! NIC offloads of a link in the calling thread's network namespace (`SIOCETHTOOL`, linux/ethtool.h).

use std::io;
use std::net::UdpSocket;
use std::os::fd::AsRawFd as _;

/// Work on outgoing packets that the kernel can leave to the network card.
///
/// Disabling it on a link makes the kernel do that work before a packet enters the link. Disabling checksums disables
/// segmentation, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Offload {
    /// Splitting long TCP packets into segments.
    Segmentation,
    /// Computing checksums.
    Checksums,
}

impl Offload {
    pub const ALL: [Self; 2] = [Self::Segmentation, Self::Checksums];

    /// The name that `ethtool -k` prints.
    pub fn name(self) -> &'static str {
        match self {
            Self::Segmentation => "tx-tcp-segmentation",
            Self::Checksums => "tx-checksumming",
        }
    }

    /// The commands that read and write it: `ETHTOOL_GTSO`, `ETHTOOL_STSO`, `ETHTOOL_GTXCSUM`, `ETHTOOL_STXCSUM`.
    fn commands(self) -> [u32; 2] {
        match self {
            Self::Segmentation => [0x1e, 0x1f],
            Self::Checksums => [0x16, 0x17],
        }
    }

    pub fn is_on(self, link: &str) -> io::Result<bool> {
        let [get, _] = self.commands();
        Ok(ethtool(link, get, 0)? != 0)
    }

    pub fn set(self, link: &str, on: bool) -> io::Result<()> {
        let [_, set] = self.commands();
        ethtool(link, set, on.into()).map(drop)
    }
}

/// `struct ethtool_value`
#[repr(C)]
struct Value {
    command: u32,
    data: u32,
}

fn ethtool(link: &str, command: u32, data: u32) -> io::Result<u32> {
    let mut value = Value { command, data };
    // SAFETY: all fields are plain data, for which zero is valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    // The name needs a terminating zero.
    if link.len() >= request.ifr_name.len() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    for (target, byte) in request.ifr_name.iter_mut().zip(link.bytes()) {
        *target = byte as libc::c_char;
    }
    request.ifr_ifru.ifru_data = (&raw mut value).cast();
    let socket = UdpSocket::bind(("::", 0)).or_else(|_| UdpSocket::bind(("0.0.0.0", 0)))?;
    // SAFETY: the kernel reads and writes one `ifreq` and, through its pointer, one `ethtool_value`; both outlive the call.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), SIOCETHTOOL, &raw mut request) };
    match result {
        0 => Ok(value.data),
        _ => Err(io::Error::last_os_error()),
    }
}

const SIOCETHTOOL: libc::Ioctl = 0x8946;
