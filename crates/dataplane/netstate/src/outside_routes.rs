//! Reads the routes and rules by which a namespace reaches the internet.

use std::collections::BTreeSet;
use std::io;

use ipnet::IpNet;
use rustix::io::Errno;

use crate::netlink::{Nack, Protocol, Socket, wire};
use crate::row::{Ns, Row};
use crate::rtnetlink::{address, link, nexthop, route, rule};

/// A container decides how many routes and rules there are, so their number has a limit.
const MAX_ENTRIES: usize = 10_000;

#[derive(Clone, Debug, PartialEq)]
pub enum Exit {
    /// One of the links that the caller has asked about.
    Link(String),
    OtherLink,
    /// The route drops packets, or has several next hops.
    Unknown,
}

/// A default route, or one of the few wide routes with which a VPN overrides it, such as `0.0.0.0/1`.
#[derive(Clone, Debug)]
pub struct OutsideRoute {
    pub dst: IpNet,
    pub exit: Exit,
    /// Among the routes to one destination, the kernel takes the first with the lowest rank.
    pub rank: (u32, u8),
}

#[derive(Clone, Debug, Default)]
pub struct OutsideRoutes {
    /// The main table's, in the kernel's order.
    pub routes: Vec<OutsideRoute>,
    /// Another program has added a routing rule.
    pub has_foreign_rules: bool,
    /// One of our rules leads to a table whose route is gone, as after its link was down.
    pub has_emptied_table: bool,
}

impl OutsideRoutes {
    /// Reads them in the calling thread's namespace. Returns `None` if it has too many routes or rules.
    pub fn read(links: &[String]) -> io::Result<Option<Self>> {
        match Self::read_with(&mut Socket::open(Protocol::Route)?, links) {
            Err(nack) if nack.errno == Errno::TOOBIG => Ok(None),
            read => Ok(Some(read.map_err(|nack| nack.errno)?)),
        }
    }

    fn read_with(socket: &mut Socket, links: &[String]) -> Result<Self, Nack> {
        let mut indexes = Vec::new();
        for name in links {
            match socket.request(link::get(name)) {
                Err(nack) if nack.errno == Errno::NODEV => {}
                reply => indexes.extend(reply?.and_then(|(_, body)| link::parse(&body))),
            }
        }
        let mut routes = Vec::new();
        let mut tables = BTreeSet::new();
        for (_, body) in socket.dump_at_most(MAX_ENTRIES, route::dump_all())? {
            tables.extend(route::own_table(&body));
            let Some(dst) = route::outside_destination(&body) else {
                continue;
            };
            let exit = route::link_index(&body).map_or(Exit::Unknown, |index| {
                let known = indexes.iter().find(|link| link.index == index);
                known.map_or(Exit::OtherLink, |link| Exit::Link(link.name.clone()))
            });
            let rank = route::rank(&body);
            routes.push(OutsideRoute { dst, exit, rank });
        }
        let rules = socket.dump_at_most(MAX_ENTRIES, rule::dump())?;
        let parsed = rules
            .iter()
            .filter_map(|(_, body)| rule::parse(body, &Ns::Host));
        let mut own_rules = parsed.filter(|rule| rule.ours);
        Ok(Self {
            routes,
            has_foreign_rules: rules.iter().any(|(_, body)| rule::is_foreign(body)),
            has_emptied_table: own_rules.any(|rule| matches!(rule.row, Row::FwmarkRule { v6, table, .. } if !tables.contains(&(v6, table)))),
        })
    }
}

/// Whether a notification may change a namespace's [`OutsideRoutes`]. The kernel does not report the IPv4 routes that it removes
/// with an address, a link or a next hop.
pub(crate) fn may_change(raw: &wire::Raw<'_>) -> bool {
    match raw.kind {
        route::RTM_NEWROUTE | route::RTM_DELROUTE => {
            route::outside_destination(raw.body).is_some() || route::own_table(raw.body).is_some()
        }
        rule::RTM_NEWRULE | address::RTM_DELADDR | nexthop::RTM_DELNEXTHOP => true,
        link::RTM_NEWLINK | link::RTM_DELLINK => true,
        _ => false,
    }
}
