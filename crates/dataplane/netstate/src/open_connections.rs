//! Finds a container's connections as the outer end of one of its links sees them.
//!
//! The sockets know who opened a connection. The container's conntrack knows the ports that the
//! routing mesh uses on the link, the peers of unconnected UDP sockets, and forwarded connections.
//!
//! Without a conntrack entry, a connected UDP socket counts as a client unless another socket listens on its port. For an unconnected
//! one, the next datagram counts as the first.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};

use crate::conntrack::list::{Entry, list};
use crate::error::Error;
use crate::kernel::Kernel;
use crate::netlink::{Nack, Protocol};
use crate::row::FilteredEndpoint;
use crate::rtnetlink::address;
use crate::rtnetlink::link::LOOPBACK;
use crate::sock_diag::{self, Ends, OpenConnections, Role, TCP};

impl Kernel {
    pub fn open_connections(
        &mut self,
        endpoint: &FilteredEndpoint,
    ) -> Result<OpenConnections, Error> {
        let failed = |error: io::Error| {
            Error::new(
                format!("cannot list the connections behind {}", endpoint.link),
                error,
            )
        };
        let Some(container) = &endpoint.container else {
            return Ok(OpenConnections::new());
        };
        let refused = |nack: Nack| failed(nack.errno.into());
        let namespace = self.namespaces.get(container)?;
        let addresses = namespace.rtnetlink.dump(address::dump()).map_err(refused)?;
        let links: BTreeMap<_, _> = addresses
            .iter()
            .filter_map(|(_, body)| address::address_and_link(body))
            .collect();
        let own_link = endpoint.addresses.iter().find_map(|ip| links.get(ip));
        let is_local = |end: SocketAddr| end.ip().is_loopback() || links.contains_key(&end.ip());

        let mut socket = namespace.socket(Protocol::SockDiag).map_err(failed)?;
        let mut open = sock_diag::connections(&mut socket).map_err(refused)?;
        let tracked = list(namespace.netfilter().map_err(failed)?);
        for entry in tracked.map_err(refused)? {
            add_tracked(&mut open, &entry, is_local);
        }
        open.retain(|ends, _| {
            let link = links.get(&ends.own.ip());
            !is_local(ends.peer)
                && link.is_none_or(|link| Some(link) == own_link || *link == LOOPBACK)
        });
        add_virtual(&mut open, &endpoint.virtual_ips);
        Ok(open)
    }
}

/// Adds the connections of marked sockets once more, at the service's address. The originals stay,
/// because a program may have set the mark itself.
fn add_virtual(open: &mut OpenConnections, virtual_ips: &[IpAddr]) {
    let mut copies = Vec::new();
    for (ends, role) in open
        .iter()
        .filter(|(_, role)| role.is_server && role.is_marked)
    {
        for ip in virtual_ips
            .iter()
            .filter(|ip| ip.is_ipv6() == ends.own.is_ipv6())
        {
            let own = SocketAddr::new(*ip, ends.own.port());
            copies.push((Ends { own, ..*ends }, *role));
        }
    }
    open.extend(copies);
}

/// Adds an entry of conntrack, in place of its socket. A forwarded one comes in and goes out.
fn add_tracked(open: &mut OpenConnections, entry: &Entry, is_local: impl Fn(SocketAddr) -> bool) {
    let ends = |(own, peer)| Ends {
        protocol: entry.protocol,
        own,
        peer,
    };
    for (is_server, (peer, own), at_socket) in [
        (true, entry.original, entry.reply),
        (false, entry.reply, entry.original),
    ] {
        if is_local(peer) {
            continue;
        }
        let mut role = Role {
            is_server,
            is_answered: entry.is_answered,
            is_marked: false,
        };
        let socket = open.remove(&ends(at_socket));
        // Conntrack picks up TCP connections midway, in either direction, and outlives sockets.
        if entry.protocol == TCP && is_local(at_socket.0) {
            let Some(socket) = socket else { continue };
            role = socket;
        }
        open.insert(ends((own, peer)), role);
    }
}
