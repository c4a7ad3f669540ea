//! Sockets and other descriptors in tokio's event loop.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Registers a descriptor, which closes when the result is dropped.
pub(crate) fn register(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an `OwnedFd` stays the same open descriptor for as long as it lives, and the `AsyncFd` owns it.
    Ok(unsafe { AsyncFd::register(fd) }?)
}

/// Registers a descriptor that somebody else keeps open.
pub(crate) fn register_borrowed(fd: BorrowedFd<'_>) -> io::Result<AsyncFd<BorrowedFd<'_>>> {
    // SAFETY: a `BorrowedFd` stays the same open descriptor for its lifetime, which the `AsyncFd` cannot outlive.
    Ok(unsafe { AsyncFd::register(fd) }?)
}

/// Resolves when the peer of a Unix socket has closed it. A peer that only shut down its sending side is still there.
pub fn hung_up(socket: BorrowedFd<'_>) -> io::Result<impl Future<Output = ()> + Send + use<>> {
    let own = socket.try_clone_to_owned()?;
    // The kernel always reports a hang-up. Interest in urgent data alone keeps other traffic from waking this task.
    // SAFETY: as above.
    let socket = unsafe { AsyncFd::register_with_interest(own, Interest::PRIORITY) }?;
    Ok(async move {
        while let Ok(mut ready) = socket.ready(Interest::PRIORITY).await
            && !ready.ready().is_read_closed()
        {
            ready.clear_ready();
        }
    })
}

/// Memory taken by data that the peer of a Unix socket has not read yet; 0 when it has read everything.
pub fn unread(socket: impl AsFd) -> io::Result<i32> {
    /// `SIOCOUTQ`
    const OUTPUT_QUEUE: rustix::ioctl::Opcode = 0x5411;
    // SAFETY: the request writes one int, whatever the descriptor is.
    let length =
        unsafe { rustix::ioctl::ioctl(socket, rustix::ioctl::Getter::<OUTPUT_QUEUE, i32>::new()) };
    Ok(length?)
}
