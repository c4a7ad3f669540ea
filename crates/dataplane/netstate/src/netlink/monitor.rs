//! Change notifications from all network namespaces, on one socket.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use rustix::io::Errno;

use super::Protocol;
use super::socket::{DATAGRAM, enable_option, last_errno, open_socket, set_receive_buffer};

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
            match receive_with_nsid(self.fd.as_fd(), &mut self.scratch) {
                Ok((len, nsid)) => each((nsid, &self.scratch[..len])),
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

/// Calls `recvmsg` and reads the control message with the namespace id, which rustix does not support.
fn receive_with_nsid(fd: BorrowedFd<'_>, buf: &mut [u8]) -> Result<(usize, Option<i32>), Errno> {
    let mut control = [0u64; 16];
    let mut iov = libc::iovec {
        iov_base: buf.as_mut_ptr().cast(),
        iov_len: buf.len(),
    };
    // SAFETY: all-zero is a valid msghdr.
    let mut header: libc::msghdr = unsafe { std::mem::zeroed() };
    header.msg_iov = &raw mut iov;
    header.msg_iovlen = 1;
    header.msg_control = control.as_mut_ptr().cast();
    header.msg_controllen = size_of_val(&control) as _;
    // SAFETY: the header points to live buffers of the given lengths.
    let len = unsafe { libc::recvmsg(fd.as_raw_fd(), &raw mut header, libc::MSG_DONTWAIT) };
    if len < 0 {
        return Err(last_errno());
    }
    let mut nsid = None;
    // SAFETY: the kernel filled in the header; the CMSG macros stay within msg_controllen, and the data of this message
    // is an int.
    unsafe {
        let mut cmsg = libc::CMSG_FIRSTHDR(&raw const header);
        while !cmsg.is_null() {
            if (*cmsg).cmsg_level == libc::SOL_NETLINK && (*cmsg).cmsg_type == LISTEN_ALL_NSID {
                nsid = Some(libc::CMSG_DATA(cmsg).cast::<i32>().read_unaligned());
            }
            cmsg = libc::CMSG_NXTHDR(&raw const header, cmsg);
        }
    }
    Ok((len as usize, nsid))
}
