//! What the daemon and a monitor tell each other.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

/// Room for the three pipes of a client.
const PIPES: usize = rustix::cmsg_space!(ScmRights(3));

/// Each connection carries one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Comes with non-blocking pipes for stdout, for stderr and, if the client has input, for stdin.
    Attach,
    /// The same for a client that reads the log first. Its stdout begins with the time at which its part of the log ends,
    /// in nanoseconds as 8 bytes, big-endian. Then both pipes get the lines that have no end yet, which the log lacks.
    AttachAfterLog,
    Resize {
        height: u16,
        width: u16,
    },
}

impl Request {
    pub fn send(self, socket: impl AsFd, pipes: &[BorrowedFd<'_>]) -> io::Result<()> {
        let bytes = match self {
            Self::Attach => vec![b'a'],
            Self::AttachAfterLog => vec![b'l'],
            Self::Resize { height, width } => {
                [&b"r"[..], &height.to_be_bytes(), &width.to_be_bytes()].concat()
            }
        };
        let mut space = [MaybeUninit::uninit(); PIPES];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(pipes));
        let message = [IoSlice::new(&bytes)];
        sendmsg(socket, &message, &mut control, SendFlags::NOSIGNAL)?;
        Ok(())
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        match *bytes {
            [b'a'] => Some(Self::Attach),
            [b'l'] => Some(Self::AttachAfterLog),
            [b'r', a, b, c, d] => Some(Self::Resize {
                height: u16::from_be_bytes([a, b]),
                width: u16::from_be_bytes([c, d]),
            }),
            _ => None,
        }
    }
}

/// Receives a short message, and the descriptors that come with it.
pub(crate) fn receive(socket: impl AsFd) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
    let mut bytes = [0; 256];
    let mut space = [MaybeUninit::uninit(); PIPES];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut message = [IoSliceMut::new(&mut bytes)];
    let length = recvmsg(socket, &mut message, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;
    let mut descriptors = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            descriptors.extend(received);
        }
    }
    Ok((bytes[..length].to_vec(), descriptors))
}

/// A line of the monitor's standard output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    Created {
        pid: i32,
    },
    Failed(String),
    /// Only execs report this.
    Exited {
        code: i32,
    },
}

impl Report {
    pub(crate) fn to_line(&self) -> String {
        match self {
            Self::Created { pid } => format!("pid {pid}\n"),
            Self::Failed(reason) => format!("error {}\n", reason.trim().replace('\n', "\0")),
            Self::Exited { code } => format!("exit {code}\n"),
        }
    }

    pub fn parse(line: &str) -> Option<Self> {
        match line.strip_suffix('\n')?.split_once(' ')? {
            ("pid", pid) => Some(Self::Created {
                pid: pid.parse().ok()?,
            }),
            ("error", reason) => Some(Self::Failed(reason.replace('\0', "\n"))),
            ("exit", code) => Some(Self::Exited {
                code: code.parse().ok()?,
            }),
            _ => None,
        }
    }
}
