//! Entries of all kinds: converts each with the module for its kind.

use std::collections::BTreeMap;

use super::common::ObservedEntry;
use super::{address, neighbour, nexthop, route, rule};
use crate::netlink::wire::{self, Msg};
use crate::row::{Mac, Ns, Row, WireGuardPeer};

/// What to do with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Create it; the kernel answers `EEXIST` if it exists.
    Add,
    /// Create it or overwrite what is there.
    Replace,
    Delete,
}

/// The link that an entry is on. `None` if the row is not an entry.
pub fn link_of(row: &Row) -> Option<&str> {
    match row {
        Row::Address { link, .. }
        | Row::Neighbour { link, .. }
        | Row::Fdb { link, .. }
        | Row::LocalRoute { link, .. }
        | Row::MultipathRoute { link, .. } => Some(link),
        Row::Route(route) => Some(&route.link),
        Row::WireGuard(device) => Some(&device.link),
        Row::WireGuardPeer(peer) => Some(&peer.link),
        Row::Nexthop(nexthop) => Some(&nexthop.link),
        Row::NexthopGroup(group) => Some(&group.link),
        // They need no link; every namespace has this one.
        Row::FwmarkRule { .. } | Row::Unreachable { .. } => Some("lo"),
        _ => None,
    }
}

/// The message for an entry; `index` is that of its link. `None` if the row is not an entry.
pub fn message(row: &Row, index: u32, verb: Verb) -> Option<Msg> {
    // Each RTM_DEL… number follows its RTM_NEW….
    let kind = |new: u16| if verb == Verb::Delete { new + 1 } else { new };
    let flags = match verb {
        Verb::Add => wire::CREATE | wire::EXCL,
        Verb::Replace => wire::CREATE | wire::REPLACE,
        Verb::Delete => 0,
    };
    Some(match row {
        Row::Address { address, .. } => {
            address::message(*address, index, kind(address::RTM_NEWADDR), flags)
        }
        Row::Route(r) => route::via_link(r, index, kind(route::RTM_NEWROUTE), flags),
        Row::Unreachable { dst, blackhole, .. } => {
            route::unreachable(*dst, *blackhole, kind(route::RTM_NEWROUTE), flags)
        }
        Row::MultipathRoute { dst, group, .. } => {
            route::via_group(*dst, *group, kind(route::RTM_NEWROUTE), flags)
        }
        Row::LocalRoute { ip, .. } => route::local(*ip, index, kind(route::RTM_NEWROUTE), flags),
        Row::Nexthop(n) => nexthop::single(n, index, kind(nexthop::RTM_NEWNEXTHOP), flags),
        Row::NexthopGroup(n) => nexthop::group(n, kind(nexthop::RTM_NEWNEXTHOP), flags),
        Row::FwmarkRule {
            v6,
            mark,
            mask,
            table,
            ..
        } => rule::message(*v6, [*mark, *mask, *table], kind(rule::RTM_NEWRULE)),
        Row::Neighbour { ip, mac, .. } => {
            neighbour::neighbour(*ip, *mac, index, kind(neighbour::RTM_NEWNEIGH), flags)
        }
        Row::Fdb { mac, dst, .. } => {
            let flags = match verb {
                // Otherwise the kernel refuses a second VTEP.
                Verb::Add | Verb::Replace if *mac == Mac::ANY => wire::CREATE | wire::APPEND,
                _ => flags,
            };
            neighbour::forwarding(*mac, *dst, index, kind(neighbour::RTM_NEWNEIGH), flags)
        }
        _ => return None,
    })
}

/// Whether a message says that an entry was deleted.
pub fn is_deletion(kind: u16) -> bool {
    matches!(
        kind,
        address::RTM_DELADDR
            | route::RTM_DELROUTE
            | neighbour::RTM_DELNEIGH
            | nexthop::RTM_DELNEXTHOP
            | rule::RTM_DELRULE
    )
}

/// Parses a notification or a message of a dump. `None` if it is not about an entry, or if its link is not in `names`.
pub fn parse(
    kind: u16,
    body: &[u8],
    ns: &Ns,
    names: &BTreeMap<u32, String>,
) -> Option<ObservedEntry> {
    match kind {
        address::RTM_NEWADDR | address::RTM_DELADDR => address::parse(body, ns, names),
        route::RTM_NEWROUTE | route::RTM_DELROUTE => route::parse(body, ns, names),
        neighbour::RTM_NEWNEIGH | neighbour::RTM_DELNEIGH => neighbour::parse(body, ns, names),
        rule::RTM_NEWRULE | rule::RTM_DELRULE => rule::parse(body, ns),
        nexthop::RTM_NEWNEXTHOP | nexthop::RTM_DELNEXTHOP => nexthop::parse(body, ns, names),
        _ => None,
    }
}

/// Whether an observed entry equals the desired one with the same key.
pub fn matches(desired: &Row, observed: &Row) -> bool {
    match (desired, observed) {
        (Row::Route(a), Row::Route(b)) => (&a.link, a.via) == (&b.link, b.via),
        // The kernel does not report the link of a group.
        (Row::MultipathRoute { group: a, .. }, Row::MultipathRoute { group: b, .. }) => a == b,
        (Row::NexthopGroup(a), Row::NexthopGroup(b)) => a.members == b.members,
        // The kernel follows a peer that moves.
        (Row::WireGuardPeer(a), Row::WireGuardPeer(b)) => {
            let endpoint = b.endpoint;
            WireGuardPeer {
                endpoint,
                ..a.clone()
            } == *b
        }
        // The kernel may hide keys.
        (Row::EspKey(a), Row::EspKey(b)) => a == b || (a.from == b.from && b.key.0 == [0; 16]),
        _ => desired == observed,
    }
}
