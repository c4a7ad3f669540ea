//! Creates TUN devices (`linux/if_tun.h`).

use std::ffi::c_short;
use std::fs::File;
use std::os::fd::{AsRawFd as _, BorrowedFd};

use rustix::io::Errno;

use crate::netns::within;

/// Creates a device that exists until the file is closed, or for good after [`keep`].
///
/// Fails with `EBUSY` if the name is taken.
pub fn create(ns: BorrowedFd<'_>, name: &str) -> Result<File, Errno> {
    // SAFETY: all fields are plain data, for which zero is valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    // The name needs a terminating zero.
    if name.is_empty() || name.len() >= request.ifr_name.len() {
        return Err(Errno::INVAL);
    }
    for (target, byte) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *target = byte as libc::c_char;
    }
    let flags = libc::IFF_TUN
        | libc::IFF_NO_PI
        | libc::IFF_VNET_HDR
        | libc::IFF_MULTI_QUEUE
        | libc::IFF_TUN_EXCL;
    request.ifr_ifru.ifru_flags = flags as c_short;
    let errno = |e: std::io::Error| Errno::from_io_error(&e).unwrap_or(Errno::IO);
    // The device is created in the namespace in which the file is opened.
    let open = || File::options().read(true).write(true).open("/dev/net/tun");
    let device = within(ns, open).and_then(|opened| opened).map_err(errno)?;
    // SAFETY: the kernel reads and writes one `ifreq`, which outlives the call.
    let result = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &raw mut request) };
    check(result)?;
    Ok(device)
}

/// Lets the device exist without an open file.
pub fn keep(device: &File) -> Result<(), Errno> {
    // SAFETY: the argument is a number.
    check(unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETPERSIST, 1) })
}

fn check(result: libc::c_int) -> Result<(), Errno> {
    match result {
        0 => Ok(()),
        _ => Err(Errno::from_io_error(&std::io::Error::last_os_error()).unwrap_or(Errno::IO)),
    }
}
