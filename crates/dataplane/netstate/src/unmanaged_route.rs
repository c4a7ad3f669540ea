//! Routes on a link that another program looks after. They are neither repaired nor removed.

use std::io;

use rustix::io::Errno;

use crate::host_interfaces::host_interfaces;
use crate::netlink::{Protocol, Socket};
use crate::row::Route;
use crate::rtnetlink::route;

/// Adds a route in the calling thread's network namespace, unless its destination has one, or its link is missing or down.
pub fn add_unmanaged_route(wanted: &Route) -> io::Result<()> {
    let Some(link) = host_interfaces()?
        .into_iter()
        .find(|link| link.name == wanted.link)
    else {
        return Ok(());
    };
    match Socket::open(Protocol::Route)?.request(route::add_unmanaged(wanted, link.index)) {
        Err(nack) if ![Errno::EXIST, Errno::NODEV, Errno::NETDOWN].contains(&nack.errno) => {
            Err(nack.errno.into())
        }
        _ => Ok(()),
    }
}
