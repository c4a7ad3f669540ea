//! The kernel's cache of the MAC addresses that it has learned by ARP and neighbour discovery.

use std::io;

use crate::netlink::{Protocol, Socket};
use crate::rtnetlink::neighbour;

/// Clears the cache of the calling thread's network namespace. Static entries stay.
pub fn flush_neighbours() -> io::Result<()> {
    let mut socket = Socket::open(Protocol::Route)?;
    let cached = socket.dump(neighbour::dump()).map_err(|nack| nack.errno)?;
    let deletions = cached
        .iter()
        .filter_map(|(_, body)| neighbour::delete_learned(body));
    // A deletion fails if the entry or its link has gone in the meantime.
    socket.batch(deletions.collect());
    Ok(())
}
