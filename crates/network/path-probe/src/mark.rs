//! The mark of the packets that Pontoon itself sends on a container network.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;

use netstate::PROBE_TOS;
use socket2::SockRef;

/// Marks a socket's packets, so that `policy suggest` does not take them for the application's.
pub fn mark_as_probe(socket: &impl AsFd, to: IpAddr) -> io::Result<()> {
    let socket = SockRef::from(socket);
    match to {
        IpAddr::V4(_) => socket.set_tos_v4(PROBE_TOS.into()),
        IpAddr::V6(_) => socket.set_tclass_v6(PROBE_TOS.into()),
    }
}
