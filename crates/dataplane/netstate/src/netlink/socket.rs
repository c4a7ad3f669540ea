//! A netlink socket for requests: batches with one answer per message, dumps, and transactions.

use std::cell::RefCell;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::sockopt::{self, Timeout};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

use super::wire::{self, Msg, attrs};
use crate::socket::set_option;

/// The most messages in one `send`: their acknowledgements must fit into the receive buffer.
const BATCH_MESSAGES: usize = 128;
/// The room in the receive buffer for the reply to one message and its acknowledgement.
const ANSWER_BYTES: usize = 16 << 10;
const BATCH_BYTES: usize = 64 << 10;
/// A limit; the kernel allocates as needed.
const RECEIVE_BUFFER: usize = 4 << 20;
/// Larger than any datagram that the kernel sends for a dump (32 KiB) or a notification.
pub(super) const DATAGRAM: usize = 64 << 10;
/// The kernel answers within the `send` call, so this only expires if something is broken.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const DUMP_TRIES: usize = 8;

// SOL_NETLINK options that libc does not name.
const CAP_ACK: libc::c_int = 10;
const EXT_ACK: libc::c_int = 11;
const GET_STRICT_CHK: libc::c_int = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Route,
    Netfilter,
    Generic,
    Xfrm,
    SockDiag,
}

/// A refused request: the error number and the kernel's explanation, if it gave one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nack {
    pub errno: Errno,
    pub detail: String,
}

impl From<Errno> for Nack {
    fn from(errno: Errno) -> Self {
        Nack {
            errno,
            detail: String::new(),
        }
    }
}

/// Type and body of a message that the kernel sent in reply.
pub type Reply = (u16, Vec<u8>);

thread_local! {
    /// Shared by all sockets: each namespace has two, and a single thread reads them.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; DATAGRAM]);
}

pub struct Socket {
    fd: OwnedFd,
    seq: u32,
    port: u32,
    /// [`BATCH_MESSAGES`], or fewer if the receive buffer is small.
    batch_messages: usize,
}

impl Socket {
    /// The number that identifies this socket's network namespace to BPF programs.
    pub fn netns_cookie(&self) -> Result<u64, Errno> {
        netns_cookie(&self.fd)
    }

    /// Opens a socket in the calling thread's network namespace.
    pub fn open(protocol: Protocol) -> Result<Self, Errno> {
        let (fd, port) = open_socket(protocol, 0)?;
        enable_option(&fd, EXT_ACK)?;
        enable_option(&fd, CAP_ACK)?;
        if protocol == Protocol::Route {
            enable_option(&fd, GET_STRICT_CHK)?;
        }
        sockopt::set_socket_timeout(&fd, Timeout::Recv, Some(ANSWER_TIMEOUT))?;
        let answers = sockopt::socket_recv_buffer_size(&fd)? / ANSWER_BYTES;
        Ok(Socket {
            fd,
            seq: 0,
            port,
            batch_messages: answers.min(BATCH_MESSAGES),
        })
    }

    /// The port id, which notifications about changes made through this socket carry.
    pub fn port(&self) -> u32 {
        self.port
    }

    /// Sends the messages in as few system calls as possible and returns the answer to each.
    pub fn batch(&mut self, mut messages: Vec<Msg>) -> Vec<Result<Option<Reply>, Nack>> {
        let mut answers = Vec::with_capacity(messages.len());
        for msg in &mut messages {
            msg.add_flags(wire::ACK);
        }
        let mut rest = messages.as_slice();
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest
                .iter()
                .take(self.batch_messages)
                .take_while(|m| {
                    bytes += m.len();
                    bytes <= BATCH_BYTES
                })
                .count()
                .max(1);
            let (now, later) = rest.split_at(fitting);
            rest = later;
            self.chunk(now, &mut answers);
        }
        answers
    }

    fn chunk(&mut self, messages: &[Msg], answers: &mut Vec<Result<Option<Reply>, Nack>>) {
        let (first, base) = (self.seq.wrapping_add(1), answers.len());
        if let Err(errno) = self.send(messages) {
            answers.extend(messages.iter().map(|_| Err(errno.into())));
            return;
        }
        answers.extend(messages.iter().map(|_| Ok(None)));
        let mut waiting = messages.len();
        while waiting > 0 {
            let received = self.receive(RecvFlags::empty(), |raw| {
                let index = raw.seq.wrapping_sub(first) as usize;
                let answer = answers[base..].get_mut(index)?;
                if raw.kind != wire::ERROR {
                    *answer = Ok(Some((raw.kind, raw.body.to_vec())));
                } else {
                    waiting -= 1;
                    if let Some(nack) = nack(raw) {
                        *answer = Err(nack);
                    }
                }
                None::<()>
            });
            if let Err(errno) = received {
                let of_chunk = answers[base..].iter_mut();
                of_chunk.for_each(|answer| *answer = Err(errno.into()));
                return;
            }
        }
    }

    pub fn request(&mut self, message: Msg) -> Result<Option<Reply>, Nack> {
        self.batch(vec![message])
            .pop()
            .unwrap_or(Err(Errno::PROTO.into()))
    }

    /// Returns all replies to a dump request. Repeats the request if the kernel's table changed in between.
    pub fn dump(&mut self, message: Msg) -> Result<Vec<Reply>, Nack> {
        self.dump_at_most(usize::MAX, message)
    }

    /// Fails with `E2BIG` if there are more objects. The socket is of no use afterwards.
    pub fn dump_at_most(&mut self, most: usize, mut message: Msg) -> Result<Vec<Reply>, Nack> {
        message.add_flags(wire::DUMP);
        for _ in 0..DUMP_TRIES {
            let (replies, interrupted) = self.dump_once(most, &message)?;
            if !interrupted {
                return Ok(replies);
            }
        }
        Err(Errno::INTR.into())
    }

    fn dump_once(&mut self, most: usize, message: &Msg) -> Result<(Vec<Reply>, bool), Nack> {
        self.send(std::slice::from_ref(message))?;
        let (mut replies, mut interrupted) = (Vec::new(), false);
        loop {
            let end = self.receive(RecvFlags::empty(), |raw| {
                if raw.seq != self.seq {
                    return None;
                }
                interrupted |= raw.flags & wire::DUMP_INTR != 0;
                match raw.kind {
                    wire::DONE => Some(match wire::u32_at(raw.body, 0) {
                        Some(0) | None => Ok(()),
                        Some(code) => Err(errno(code).into()),
                    }),
                    wire::ERROR => Some(nack(raw).map_or(Ok(()), Err)),
                    _ if replies.len() == most => Some(Err(Errno::TOOBIG.into())),
                    kind => {
                        replies.push((kind, raw.body.to_vec()));
                        None
                    }
                }
            })?;
            if let Some(end) = end {
                return end.map(|()| (replies, interrupted));
            }
        }
    }

    /// Sends all messages in one datagram, which the kernel applies as a whole or not at all (nftables). Returns the
    /// messages that the kernel echoed, or the index of the first one that it refused.
    pub fn transact(&mut self, messages: &[Msg]) -> Result<Vec<Reply>, (usize, Nack)> {
        let first = self.seq.wrapping_add(1);
        self.send(messages).map_err(|e| (0, e.into()))?;
        let (mut echoes, mut refused) = (Vec::new(), None);
        loop {
            let received = self.receive(RecvFlags::DONTWAIT, |raw| {
                let index = raw.seq.wrapping_sub(first) as usize;
                if index >= messages.len() {
                    return None;
                }
                if raw.kind != wire::ERROR {
                    echoes.push((raw.kind, raw.body.to_vec()));
                } else if let (Some(nack), None) = (nack(raw), &refused) {
                    refused = Some((index, nack));
                }
                None::<()>
            });
            match received {
                // The kernel processed the whole batch within `send`, so there are no further errors.
                Err(Errno::AGAIN) => break,
                // Echoes were dropped. The caller notices, because it knows how many it expects.
                Err(Errno::NOBUFS) | Ok(_) => {}
                Err(errno) => return Err((0, errno.into())),
            }
        }
        refused.map_or(Ok(echoes), Err)
    }

    fn send(&mut self, messages: &[Msg]) -> Result<(), Errno> {
        let mut out = Vec::with_capacity(messages.iter().map(Msg::len).sum());
        for msg in messages {
            self.seq = self.seq.wrapping_add(1);
            msg.write(self.seq, &mut out);
        }
        if out.len() > BATCH_BYTES {
            // A datagram must fit into the send buffer. The kernel doubles this figure for its own overhead.
            let size = out.len() + 4096;
            sockopt::set_socket_send_buffer_size_force(&self.fd, size)
                .or_else(|_| sockopt::set_socket_send_buffer_size(&self.fd, size))?;
        }
        rustix::net::send(&self.fd, &out, SendFlags::empty()).map(drop)
    }

    /// Receives one datagram and passes its messages to `each` until that returns a value.
    fn receive<T>(
        &self,
        flags: RecvFlags,
        mut each: impl FnMut(wire::Raw<'_>) -> Option<T>,
    ) -> Result<Option<T>, Errno> {
        SCRATCH.with_borrow_mut(|buf| {
            loop {
                match rustix::net::recv(&self.fd, &mut buf[..], flags) {
                    Ok((_, len)) => {
                        let datagram = &buf[..len.min(buf.len())];
                        return Ok(wire::messages(datagram).find_map(&mut each));
                    }
                    Err(Errno::INTR) => {}
                    Err(errno) => return Err(errno),
                }
            }
        })
    }
}

pub(super) fn open_socket(protocol: Protocol, groups: u32) -> Result<(OwnedFd, u32), Errno> {
    let protocol = match protocol {
        Protocol::Route => None, // NETLINK_ROUTE is 0
        Protocol::Netfilter => Some(netlink::NETFILTER),
        Protocol::Generic => Some(netlink::GENERIC),
        Protocol::Xfrm => Some(netlink::XFRM),
        Protocol::SockDiag => Some(netlink::SOCK_DIAG),
    };
    let fd = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        protocol,
    )?;
    rustix::net::bind(&fd, &SocketAddrNetlink::new(0, groups))?;
    set_receive_buffer(&fd, RECEIVE_BUFFER)?;
    let port = SocketAddrNetlink::try_from(rustix::net::getsockname(&fd)?)?.pid();
    Ok((fd, port))
}

/// Sets the size of the receive buffer. In a user namespace, `net.core.rmem_max` limits it.
pub(super) fn set_receive_buffer(fd: &OwnedFd, size: usize) -> Result<(), Errno> {
    sockopt::set_socket_recv_buffer_size_force(fd, size)
        .or_else(|_| sockopt::set_socket_recv_buffer_size(fd, size))
}

/// The number that identifies a socket's network namespace, since Linux 5.14. rustix does not support this option.
pub fn netns_cookie(fd: &impl AsRawFd) -> Result<u64, Errno> {
    const SO_NETNS_COOKIE: libc::c_int = 71;
    let (mut cookie, mut len) = (0u64, size_of::<u64>() as libc::socklen_t);
    // SAFETY: both pointers are to live variables, and the length is that of the first.
    let rc = unsafe {
        libc::getsockopt(
            fd.as_raw_fd(),
            libc::SOL_SOCKET,
            SO_NETNS_COOKIE,
            (&raw mut cookie).cast(),
            &raw mut len,
        )
    };
    if rc == 0 {
        Ok(cookie)
    } else {
        Err(to_errno(std::io::Error::last_os_error()))
    }
}

/// Enables a `SOL_NETLINK` option.
pub(super) fn enable_option(fd: &OwnedFd, name: libc::c_int) -> Result<(), Errno> {
    set_option(fd, libc::SOL_NETLINK, name, 1).map_err(to_errno)
}

pub(super) fn to_errno(error: std::io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::IO)
}

fn errno(code: u32) -> Errno {
    Errno::from_raw_os_error((code as i32).unsigned_abs().clamp(1, 4095) as i32)
}

/// Parses an error message. `None` means success: it was an acknowledgement.
fn nack(raw: wire::Raw<'_>) -> Option<Nack> {
    const CAPPED: u16 = 0x100;
    const NLMSGERR_ATTR_MSG: u16 = 1;
    let code = wire::u32_at(raw.body, 0).filter(|code| *code != 0)?;
    // struct nlmsgerr: error code, header of the request, the request itself (unless capped), attributes
    let request = match raw.flags & CAPPED {
        0 => wire::u32_at(raw.body, 4).unwrap_or(16) as usize,
        _ => 16,
    };
    let rest = raw.body.get(4 + request..).unwrap_or_default();
    let detail = attrs(rest)
        .find(|(kind, _)| *kind == NLMSGERR_ATTR_MSG)
        .map_or_default(|(_, v)| wire::text(v));
    Some(Nack {
        errno: errno(code),
        detail,
    })
}
