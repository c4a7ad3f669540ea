//! The routes that other programs have added to the host, for callers whose rows depend on them.

use std::collections::BTreeSet;

use tokio::sync::watch;

use super::Reconciler;
use crate::error::Error;
use crate::netlink::Nack;
use crate::row::{Ns, Route, Row};
use crate::rtnetlink::{link, route};

impl Reconciler {
    pub fn host_routes(&mut self) -> Result<BTreeSet<Route>, Error> {
        let failed = |nack: Nack| Error::new("cannot read the host's routes", nack.errno);
        let socket = &mut self.kernel.namespaces.get(&Ns::Host)?.rtnetlink;
        let mut replies = Vec::new();
        for request in route::dump_plain() {
            replies.extend(socket.dump(request).map_err(failed)?);
        }
        replies.retain(|(_, body)| route::is_plain(body));
        let links = socket.dump(link::dump()).map_err(failed)?;
        let links = links.iter().filter_map(|(_, body)| link::parse(body));
        let names = links.map(|link| (link.index, link.name)).collect();
        let route = |(_, body): &(u16, Vec<u8>)| match route::parse(body, &Ns::Host, &names)?.row {
            Row::Route(route) => Some(route),
            _ => None,
        };
        Ok(replies.iter().filter_map(route).collect())
    }

    pub fn host_route_changes(&self) -> watch::Receiver<()> {
        self.host_routes_changed.subscribe()
    }
}
