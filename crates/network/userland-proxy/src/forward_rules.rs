//! Refuses the clients of a [filtered](cnm::RelayedPort::is_filtered) port that have not passed the host's forward rules.
//!
//! Such clients arrive while the table that leads them through those rules is missing, as during a reload of the firewall.

use std::io;
use std::net::SocketAddr;

use cnm::RelayedPort;
use netstate::{ADMITTED_LABEL, ConntrackLookup};
use parking_lot::Mutex;

/// It is opened for the first client, because a kernel without filtered ports may have no conntrack.
static CONNTRACK: Mutex<Option<ConntrackLookup>> = Mutex::new(None);

/// `own` is the host's address and port that the client has reached.
pub fn check_admitted(port: &RelayedPort, client: SocketAddr, own: SocketAddr) -> io::Result<()> {
    if !port.is_filtered || own.ip().is_loopback() {
        return Ok(());
    }
    let mut opened = CONNTRACK.lock();
    let conntrack = match &mut *opened {
        Some(conntrack) => conntrack,
        None => opened.insert(ConntrackLookup::open().map_err(io::Error::other)?),
    };
    let is_udp = port.protocol == "udp";
    let has_label = conntrack.has_label(is_udp, own, client, ADMITTED_LABEL);
    if has_label.map_err(io::Error::other)? {
        return Ok(());
    }
    if is_udp {
        // Only the first packet of a tracked flow is led through the rules.
        let forgotten = conntrack.forget_udp(own, client);
        forgotten.map_err(io::Error::other)?;
    }
    let reason = "the client has not passed the firewall's forward rules";
    Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
}
