//! Routes and nexthops.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use super::ns::Ns;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Route {
    pub ns: Ns,
    pub dst: IpNet,
    pub via: Option<IpAddr>,
    pub link: String,
    /// The main table if not given.
    pub table: Option<u32>,
    /// The gateway is on the link even if no subnet of the link has it (`onlink`): it is the far end of a tunnel.
    pub onlink: bool,
}

/// A gateway with an id, so that groups can refer to it.
///
/// Nexthops and groups share the ids of their namespace. Whoever declares them keeps the ids unique.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Nexthop {
    pub ns: Ns,
    pub id: u32,
    pub via: IpAddr,
    pub link: String,
}

/// A resilient nexthop group: several gateways that share the connections of a [`MultipathRoute`](super::Row).
///
/// The kernel picks the gateway by a hash of addresses and ports, so a connection keeps its gateway. Adding or removing a
/// gateway moves only its own share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NexthopGroup {
    pub ns: Ns,
    pub id: u32,
    /// The link that all members are on; the kernel removes the group with it.
    pub link: String,
    /// Ids of [`Nexthop`]s.
    pub members: BTreeSet<u32>,
    /// Hash buckets. Members beyond this number get no packets. A group with another number needs another id.
    pub buckets: u16,
    /// How long a bucket must be without packets before it moves to a new member.
    pub idle_seconds: u16,
}
