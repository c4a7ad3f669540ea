//! Change notifications from all network namespaces, on one socket.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::Errno;

use super::Protocol;
use super::socket::{DATAGRAM, enable_option, open_socket, set_receive_buffer, to_errno};
use crate::socket::receive;

/// A `SOL_NETLINK` option, and the type of the control message that it adds; libc does not name it.
const LISTEN_ALL_NSID: libc::c_int = 8;
/// Enough for the notifications of ten thousand rows applied at once. This is a limit; the kernel allocates as needed.
const MONITOR_BUFFER: usize = 64 << 20;

/// Receives notifications about this namespace.
pub struct Monitor {
    fd: OwnedFd,
    scratch: Vec<u8>,
}

/// The id of a namespace (`None` for our own) and a datagram with notifications about it.
pub type Notifications<'a> = (Option<i32>, &'a [u8]);

impl Monitor {
    /// `groups` is a bit mask of multicast groups; the lowest bit is group 1.
    pub fn open(protocol: Protocol, groups: u32) -> Result<Self, Errno> {
        let (fd, _) = open_socket(protocol, groups)?;
        set_receive_buffer(&fd, MONITOR_BUFFER)?;
        Ok(Monitor {
            fd,
            scratch: vec![0; DATAGRAM],
        })
    }

    /// Also receives those about every other namespace that has an id here.
    pub fn open_for_all(protocol: Protocol, groups: u32) -> Result<Self, Errno> {
        let monitor = Self::open(protocol, groups)?;
        enable_option(&monitor.fd, LISTEN_ALL_NSID)?;
        Ok(monitor)
    }

    /// Passes at `most` that many datagrams of notifications to `each` without waiting for more. `Err(NOBUFS)` means that some were lost.
    pub fn drain(
        &mut self,
        most: usize,
        mut each: impl FnMut(Notifications<'_>),
    ) -> Result<(), Errno> {
        for _ in 0..most {
            match receive(&self.fd, &mut self.scratch).map_err(to_errno) {
                Ok((len, _, control)) => {
                    let nsid = control.find(libc::SOL_NETLINK, LISTEN_ALL_NSID);
                    each((nsid.map(i32::from_ne_bytes), &self.scratch[..len]));
                }
                Err(Errno::AGAIN) => return Ok(()),
                Err(Errno::INTR) => {}
                Err(errno) => return Err(errno),
            }
        }
        Ok(())
    }
}

impl AsFd for Monitor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
