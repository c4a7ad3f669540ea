//! Passes descriptors over unix sockets, above all from a process to its successor.
//!
//! The daemon makes a socket pair. One end goes to the former process over its control socket, and the other
//! becomes the successor's standard output.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use tracing::warn;

/// The environment variable that is set for a process which replaces another one.
pub(crate) const PREDECESSOR: &str = "PONTOON_PREDECESSOR";
/// The kernel's limit for one message.
const BATCH: usize = 253;

/// The process that will replace this one.
#[derive(Debug)]
pub struct Successor(pub(crate) OwnedFd);

impl Successor {
    /// Shares descriptors with it. This process goes on using them until it is stopped.
    pub fn share(self, descriptors: &[BorrowedFd]) {
        for batch in descriptors.chunks(BATCH) {
            if let Err(error) = send(&self.0, &[0], batch) {
                return warn!(%error, "cannot pass descriptors to the next process");
            }
        }
    }
}

/// Returns the descriptors of the process that this one replaces, if there is one. That process runs until this one has answered
/// its first configuration. The daemon repeats that configuration when the predecessor has stopped working.
pub fn inherited() -> Option<Vec<OwnedFd>> {
    std::env::var_os(PREDECESSOR).map(|_| receive_all(io::stdout()))
}

fn receive_all(socket: impl AsFd) -> Vec<OwnedFd> {
    let mut descriptors = Vec::new();
    while let Ok(1) = receive(&socket, &mut [0], &mut descriptors) {}
    descriptors
}

/// Does not wait. Returns how many bytes were sent.
pub(crate) fn send(
    socket: impl AsFd,
    bytes: &[u8],
    descriptors: &[BorrowedFd],
) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(BATCH))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(descriptors));
    Ok(sendmsg(
        socket,
        &[IoSlice::new(bytes)],
        &mut control,
        SendFlags::DONTWAIT | SendFlags::NOSIGNAL,
    )?)
}

/// Reads bytes, and appends the descriptors that come with them.
pub(crate) fn receive(
    socket: impl AsFd,
    bytes: &mut [u8],
    descriptors: &mut Vec<OwnedFd>,
) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(BATCH))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = recvmsg(
        socket,
        &mut [IoSliceMut::new(bytes)],
        &mut control,
        RecvFlags::CMSG_CLOEXEC,
    )?;
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = message {
            descriptors.extend(rights);
        }
    }
    Ok(received.bytes)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn more_descriptors_arrive_than_fit_into_one_message() {
        let (former, next) = UnixStream::pair().unwrap();
        let file = tempfile::tempfile().unwrap();
        Successor(former.into()).share(&[file.as_fd(); BATCH + 1]);
        for descriptor in receive_all(next) {
            rustix::io::write(descriptor, b"x").unwrap();
        }
        assert_eq!(file.metadata().unwrap().len(), BATCH as u64 + 1);
    }
}
