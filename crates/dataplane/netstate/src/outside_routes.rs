//! Reads the routes and rules by which a namespace reaches the internet.

use std::io;

use ipnet::IpNet;

use crate::netlink::{Protocol, Socket, wire};
use crate::rtnetlink::{address, link, route, rule};

/// A default route, or one of the few wide routes with which a VPN overrides it, such as `0.0.0.0/1`.
#[derive(Clone, Debug)]
pub struct OutsideRoute {
    pub dst: IpNet,
    /// `None` for a route that drops packets, or has several next hops.
    pub link: Option<String>,
    /// Among the routes to one destination, the kernel takes the first with the lowest rank.
    pub rank: (u32, u8),
}

#[derive(Clone, Debug, Default)]
pub struct OutsideRoutes {
    /// The main table's, in the kernel's order.
    pub routes: Vec<OutsideRoute>,
    /// Another program has added a routing rule.
    pub has_foreign_rules: bool,
}

impl OutsideRoutes {
    /// Reads them in the calling thread's namespace.
    pub fn read() -> io::Result<Self> {
        let mut socket = Socket::open(Protocol::Route)?;
        let mut dump = |request| socket.dump(request).map_err(|nack| nack.errno);
        let links = dump(link::dump())?;
        let links = Vec::from_iter(links.iter().filter_map(|(_, body)| link::parse(body)));
        let mut routes = Vec::new();
        for (_, body) in dump(route::dump_all())? {
            if let Some(dst) = route::outside_destination(&body) {
                let index = route::link_index(&body);
                let link = links.iter().find(|link| Some(link.index) == index);
                routes.push(OutsideRoute {
                    dst,
                    link: link.map(|link| link.name.clone()),
                    rank: route::rank(&body),
                });
            }
        }
        let rules = dump(rule::dump())?;
        Ok(Self {
            routes,
            has_foreign_rules: rules.iter().any(|(_, body)| rule::is_foreign(body)),
        })
    }
}

/// Whether a notification may change a namespace's [`OutsideRoutes`]. The kernel does not report the IPv4 routes that it removes
/// with an address or a link.
pub(crate) fn may_change(raw: &wire::Raw<'_>) -> bool {
    match raw.kind {
        route::RTM_NEWROUTE | route::RTM_DELROUTE => route::outside_destination(raw.body).is_some(),
        rule::RTM_NEWRULE | address::RTM_DELADDR | link::RTM_NEWLINK | link::RTM_DELLINK => true,
        _ => false,
    }
}
