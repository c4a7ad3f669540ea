//! Receives and sends many datagrams at a time.

use std::io::{self, IoSlice};

use rustix::net::{
    MMsgHdr, RecvFlags, SendAncillaryBuffer, SendFlags, SocketAddrAny, recvfrom, sendmmsg,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

use crate::{failures, stats};

/// Maximum number of datagrams to receive before other events are handled.
const MAX_BATCH: usize = 64;

/// Replies that wait to be sent to clients.
#[derive(Default)]
pub(crate) struct ReplyBatch {
    bytes: Vec<u8>,
    /// For each reply, the client's address and where the reply ends in `bytes`.
    ends: Vec<(SocketAddrAny, usize)>,
}

impl ReplyBatch {
    pub fn push(&mut self, to: SocketAddrAny, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.ends.push((to, self.bytes.len()));
    }

    /// Sends all replies and clears the batch. Replies that the kernel does not accept are lost, like any datagram may be.
    pub fn send(&mut self, socket: &UdpSocket, sandbox: &str) {
        if self.ends.is_empty() {
            return;
        }
        let mut start = 0;
        let slices: Vec<[IoSlice<'_>; 1]> = self
            .ends
            .iter()
            .map(|(_, end)| {
                let slice = IoSlice::new(&self.bytes[start..*end]);
                start = *end;
                [slice]
            })
            .collect();
        stats::count(slices.iter().map(|[reply]| &**reply));
        slices
            .iter()
            .for_each(|[reply]| failures::note(sandbox, reply));
        let mut controls: Vec<_> = slices
            .iter()
            .map(|_| SendAncillaryBuffer::default())
            .collect();
        let mut messages: Vec<MMsgHdr<'_>> = self
            .ends
            .iter()
            .zip(&slices)
            .zip(&mut controls)
            .map(|(((to, _), slice), control)| MMsgHdr::new_with_addr(to, slice, control))
            .collect();
        let mut rest = &mut messages[..];
        while !rest.is_empty() {
            let done = match sendmmsg(socket, rest, SendFlags::DONTWAIT) {
                Ok(sent) => sent.max(1),
                Err(rustix::io::Errno::INTR) => 0,
                // The error concerns the first of the remaining replies: skip it.
                Err(error) => {
                    tracing::trace!(%error, "failed to send a DNS reply");
                    1
                }
            };
            rest = &mut rest[done..];
        }
        drop(messages);
        self.bytes.clear();
        self.ends.clear();
    }
}

/// Receives datagrams and calls `each` with them, until the socket is empty or a full batch was received. Tokio wakes the
/// task again for later datagrams.
pub(crate) fn receive(
    socket: &UdpSocket,
    buffer: &mut [u8],
    mut each: impl FnMut(&[u8], SocketAddrAny),
) -> io::Result<()> {
    let result = socket.try_io(Interest::READABLE, || {
        for _ in 0..MAX_BATCH {
            match recvfrom(socket, &mut *buffer, RecvFlags::DONTWAIT) {
                Ok((_, length, Some(from))) => each(&buffer[..length], from),
                Ok((_, _, None)) => {}
                Err(rustix::io::Errno::INTR | rustix::io::Errno::CONNREFUSED) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    });
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
        other => other,
    }
}
