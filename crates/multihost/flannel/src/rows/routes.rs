//! Routes through other hosts.

use std::net::IpAddr;

use ipnet::IpNet;
use netstate::{Ns, Route, Row};

/// A plain route through a host on the same link.
pub(super) fn through(link: &str, subnet: IpNet, host: IpAddr) -> Row {
    Row::Route(Route {
        ns: Ns::Host,
        dst: subnet,
        via: Some(host),
        link: link.into(),
        table: None,
        onlink: false,
    })
}

/// A route whose gateway is behind a tunnel device.
pub(super) fn through_tunnel(link: &str, subnet: IpNet, via: IpAddr) -> Row {
    Row::Route(Route {
        ns: Ns::Host,
        dst: subnet,
        via: Some(via),
        link: link.into(),
        table: None,
        onlink: true,
    })
}
