//! The kernel's cache of what it learned about paths, above all their MTUs.

use std::fs;
use std::io;

use rustix::io::Errno;

use crate::netlink::{Nack, Protocol, Socket};
use crate::rtnetlink::route;

/// Clears the path MTU cache of the calling thread's network namespace. The kernel then learns the MTUs again.
pub fn flush_path_mtus() -> io::Result<()> {
    fs::write("/proc/sys/net/ipv4/route/flush", "1")?;
    // For IPv6, flushing would leave the learned MTUs in place for minutes, so delete the cached routes one by one.
    let mut socket = Socket::open(Protocol::Route)?;
    let cached = match socket.dump(route::dump_ipv6_cache()) {
        Ok(cached) => cached,
        // The kernel has no IPv6.
        Err(Nack { errno, .. }) if errno == Errno::OPNOTSUPP => return Ok(()),
        Err(error) => return Err(error.errno.into()),
    };
    let deletions = cached
        .iter()
        .filter_map(|(_, body)| route::delete_dumped(body));
    for answer in socket.batch(deletions.collect()) {
        match answer {
            // The route expired in the meantime.
            Err(Nack { errno, .. }) if errno != Errno::SRCH => return Err(errno.into()),
            _ => {}
        }
    }
    Ok(())
}
