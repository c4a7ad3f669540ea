//! System calls that the libraries lack, and shorthands for others.

use std::io;
use std::net::SocketAddr;
use std::time::SystemTime;

use netstate::socket::set_option;

use socket2::{Domain, Socket, Type};

/// Room for the bursts of several senders.
const BUFFER: usize = 4 << 20;

/// Binds a socket, for both families if the address is IPv6's unspecified one. Unless the port
/// `is_shared`, that fails if any other socket has it.
pub fn bind(address: SocketAddr, kind: Type, is_shared: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    socket.set_reuse_address(kind == Type::STREAM)?;
    socket.set_reuse_port(is_shared)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

pub fn enlarge_buffers(socket: &Socket) {
    for (forced, limited) in [
        (libc::SO_RCVBUFFORCE, libc::SO_RCVBUF),
        (libc::SO_SNDBUFFORCE, libc::SO_SNDBUF),
    ] {
        let set = |option| set_option(socket, libc::SOL_SOCKET, option, BUFFER as i32);
        // In a user namespace, the host's `rmem_max` and `wmem_max` are the limits.
        let _ = set(forced).or_else(|_| set(limited));
    }
}

/// Random bits that differ after a virtual machine's snapshot is restored, unlike those of a
/// generator in this process: the kernel reseeds when the VM generation id changes. The clock is
/// mixed in for hypervisors without that id.
pub fn fresh_random() -> Option<u32> {
    let mut bytes = [0u8; 4];
    // SAFETY: the kernel writes at most this many bytes to the array, which outlives the call.
    let written = unsafe { libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) };
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    (written == 4).then(|| u32::from_ne_bytes(bytes) ^ now.as_nanos() as u32)
}

pub fn check(result: libc::c_int) -> io::Result<()> {
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
