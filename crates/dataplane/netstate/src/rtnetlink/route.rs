//! Routes: `RTM_NEWROUTE` and related messages.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::common::{AF_INET, AF_INET6, ObservedEntry, PROTOCOL, family};
use crate::netlink::wire::{self, Msg, attrs, ip_bytes};
use crate::row::key::MAIN_TABLE;
use crate::row::{Ns, Route, Row};

pub const RTM_NEWROUTE: u16 = 24;
pub const RTM_DELROUTE: u16 = 25;
const RTM_GETROUTE: u16 = 26;

const RTA_DST: u16 = 1;
const RTA_OIF: u16 = 4;
const RTA_GATEWAY: u16 = 5;
const RTA_PRIORITY: u16 = 6;
const RTA_PREFSRC: u16 = 7;
const RTA_TABLE: u16 = 15;
const RTA_VIA: u16 = 18;
const RTA_PREF: u16 = 20;
const RTA_NH_ID: u16 = 30;

const HIGH_PREFERENCE: u8 = 1;
const LOW_PREFERENCE: u8 = 3;

const RTN_UNICAST: u8 = 1;
const RTN_LOCAL: u8 = 2;
const RTN_BROADCAST: u8 = 3;
const RTN_BLACKHOLE: u8 = 6;
const RTN_UNREACHABLE: u8 = 7;

/// The protocols of the kernel's routes, of those that were added without one, and of ours.
const PLAIN_PROTOCOLS: [u8; 3] = [libc::RTPROT_KERNEL, libc::RTPROT_BOOT, PROTOCOL];

/// Size of `struct rtmsg`.
const RTMSG: usize = 12;
/// Selects cached routes in an IPv6 dump.
const RTM_F_CLONED: u32 = 0x200;
const RTM_F_LOOKUP_TABLE: u32 = 0x1000;
const RTM_F_FIB_MATCH: u32 = 0x2000;
const RTNH_F_ONLINK: u32 = 4;

const SCOPE_LINK: u8 = 253;
const LOOPBACK_INDEX: u32 = 1;
/// `RT_SCOPE_NOWHERE`, which stands for any scope in a deletion.
const SCOPE_ANY: u8 = 255;

/// A route through a link, with or without a gateway.
pub fn via_link(route: &Route, index: u32, kind: u16, flags: u16) -> Msg {
    let table = route.table.unwrap_or(MAIN_TABLE);
    let hop_flags = if route.onlink { RTNH_F_ONLINK } else { 0 };
    let mut fixed = header(RTN_UNICAST, route.dst, route.via, kind);
    fixed[8..].copy_from_slice(&hop_flags.to_ne_bytes());
    let mut msg = message(fixed, route.dst, table, route.via, kind, flags);
    msg.u32(RTA_OIF, index);
    msg
}

/// Adds an IPv6 default route in front of an advertised one, which stays for the time after it.
pub fn add_preferred(route: &Route, index: u32) -> Msg {
    let mut msg = via_link(route, index, RTM_NEWROUTE, wire::CREATE);
    msg.u8(RTA_PREF, HIGH_PREFERENCE);
    msg
}

/// Whether a router has advertised a default route. `None` for other routes.
pub fn is_default_advertised(body: &[u8]) -> Option<bool> {
    const RTPROT_RA: u8 = 9;
    let [_, prefix, _, _, table, protocol, ..] = *body.first_chunk::<RTMSG>()?;
    (prefix == 0 && u32::from(table) == MAIN_TABLE).then_some(protocol == RTPROT_RA)
}

/// Adds a route with the protocol of `ip route`, so that it does not count as ours.
pub fn add_unmanaged(route: &Route, index: u32) -> Msg {
    const PROTOCOL_AT: usize = 5;
    let mut fixed = header(RTN_UNICAST, route.dst, route.via, RTM_NEWROUTE);
    fixed[PROTOCOL_AT] = libc::RTPROT_BOOT;
    let flags = wire::CREATE | wire::EXCL;
    let mut msg = message(fixed, route.dst, MAIN_TABLE, route.via, RTM_NEWROUTE, flags);
    msg.u32(RTA_OIF, index);
    msg
}

/// A route through a nexthop group.
pub fn via_group(dst: IpNet, group: u32, kind: u16, flags: u16) -> Msg {
    let fixed = header(RTN_UNICAST, dst, None, kind);
    let mut msg = message(fixed, dst, MAIN_TABLE, None, kind, flags);
    msg.u32(RTA_NH_ID, group);
    msg
}

/// A route to this host on one link. Its metric is the link's index, so that each link can have one.
pub fn local(ip: Ipv4Addr, index: u32, kind: u16, flags: u16) -> Msg {
    let dst = IpAddr::V4(ip).into();
    let mut fixed = header(RTN_LOCAL, dst, None, kind);
    fixed[6] = libc::RT_SCOPE_HOST;
    let mut msg = message(fixed, dst, libc::RT_TABLE_LOCAL.into(), None, kind, flags);
    msg.u32(RTA_OIF, index).u32(RTA_PRIORITY, index);
    msg
}

/// A route that refuses packets. Its metric is the highest, so any other route for the destination comes first.
pub fn unreachable(dst: IpNet, blackhole: bool, kind: u16, flags: u16) -> Msg {
    let r#type = if blackhole {
        RTN_BLACKHOLE
    } else {
        RTN_UNREACHABLE
    };
    let fixed = header(r#type, dst, None, kind);
    let mut msg = message(fixed, dst, MAIN_TABLE, None, kind, flags);
    msg.u32(RTA_PRIORITY, u32::MAX);
    msg
}

/// A route that the kernel adds with an address, and does not add again if somebody deletes it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressRoute {
    r#type: u8,
    dst: IpNet,
    index: u32,
}

impl AddressRoute {
    /// Lists the routes of an address on a link that is up. IPv6's local route is left out: it also needs a carrier.
    pub fn of(address: IpNet, index: u32) -> impl Iterator<Item = Self> {
        let host_bits = address.max_prefix_len() - address.prefix_len();
        let has_subnet = host_bits > 0 && !address.network().is_unspecified();
        let is_ipv4 = address.addr().is_ipv4();
        let subnet_type = if is_ipv4 && index == LOOPBACK_INDEX {
            RTN_LOCAL
        } else {
            RTN_UNICAST
        };
        let routes = [
            is_ipv4.then(|| (RTN_LOCAL, address.addr().into())),
            has_subnet.then(|| (subnet_type, address.trunc())),
            (is_ipv4 && has_subnet && host_bits > 1)
                .then(|| (RTN_BROADCAST, address.broadcast().into())),
        ];
        routes
            .into_iter()
            .flatten()
            .map(move |(r#type, dst)| Self { r#type, dst, index })
    }

    pub fn dump() -> Msg {
        dump_protocol(libc::RTPROT_KERNEL)
    }

    pub fn parse(body: &[u8]) -> Option<Self> {
        let ([_, _, _, _, _, protocol, _, r#type, ..], rest) = body.split_first_chunk::<RTMSG>()?;
        let route = Self {
            r#type: *r#type,
            dst: destination(body)?,
            index: wire::u32_at(wire::attr(rest, RTA_OIF)?, 0)?,
        };
        (*protocol == libc::RTPROT_KERNEL).then_some(route)
    }

    /// Whether every link has such a route, also one without an address of ours.
    pub fn is_automatic(&self) -> bool {
        matches!(self.dst.addr(), IpAddr::V6(ip) if ip.is_unicast_link_local() || ip.is_multicast())
    }

    /// Adds an IPv4 route as the kernel would, so that it goes with its address. Routes of others stay in front of it.
    pub fn restore(&self, address: IpAddr) -> Msg {
        let mut fixed = header(self.r#type, self.dst, None, RTM_NEWROUTE);
        fixed[5] = libc::RTPROT_KERNEL;
        if self.r#type == RTN_LOCAL {
            fixed[6] = libc::RT_SCOPE_HOST;
        }
        let table = if self.r#type == RTN_UNICAST {
            MAIN_TABLE
        } else {
            libc::RT_TABLE_LOCAL.into()
        };
        let flags = wire::CREATE | wire::APPEND;
        let mut msg = message(fixed, self.dst, table, None, RTM_NEWROUTE, flags);
        msg.u32(RTA_OIF, self.index)
            .put(RTA_PREFSRC, &ip_bytes(address));
        msg
    }
}

/// Builds `struct rtmsg`.
fn header(r#type: u8, dst: IpNet, via: Option<IpAddr>, kind: u16) -> [u8; RTMSG] {
    let scope = match (kind, via, dst) {
        (RTM_NEWROUTE, None, IpNet::V4(_)) => SCOPE_LINK,
        (RTM_DELROUTE, _, IpNet::V4(_)) => SCOPE_ANY,
        _ => 0,
    };
    let mut fixed = [0; RTMSG];
    fixed[0] = family(dst.addr());
    fixed[1] = dst.prefix_len();
    fixed[5] = PROTOCOL;
    fixed[6] = scope;
    fixed[7] = r#type;
    fixed
}

fn message(
    fixed: [u8; RTMSG],
    dst: IpNet,
    table: u32,
    via: Option<IpAddr>,
    kind: u16,
    flags: u16,
) -> Msg {
    let mut msg = Msg::new(kind, flags, &fixed);
    msg.put(RTA_DST, &ip_bytes(dst.trunc().addr()))
        .u32(RTA_TABLE, table);
    if let Some(via) = via {
        msg.put(RTA_GATEWAY, &ip_bytes(via));
    }
    msg
}

/// Requests only routes with our protocol number: a router may hold a full table of others.
pub fn dump() -> Msg {
    dump_protocol(PROTOCOL)
}

fn dump_protocol(protocol: u8) -> Msg {
    let mut fixed = [0; RTMSG];
    fixed[5] = protocol;
    Msg::new(RTM_GETROUTE, 0, &fixed)
}

/// Requests all routes that may be [plain](is_plain).
pub fn dump_plain() -> [Msg; 3] {
    PLAIN_PROTOCOLS.map(dump_protocol)
}

/// Whether a message is about a unicast route of the main table that is neither link-local nor a
/// routing daemon's.
pub fn is_plain(body: &[u8]) -> bool {
    let Some(([_, _, _, _, table, protocol, _, kind, ..], rest)) =
        body.split_first_chunk::<RTMSG>()
    else {
        return false;
    };
    let dst = wire::attr(rest, RTA_DST).and_then(wire::ip);
    u32::from(*table) == MAIN_TABLE
        && *kind == RTN_UNICAST
        && PLAIN_PROTOCOLS.contains(protocol)
        && !matches!(dst, Some(IpAddr::V6(ip)) if ip.is_unicast_link_local())
}

/// Requests everybody's routes of the destination's address family. The kernel cannot filter by destination.
pub fn dump_family(dst: &IpNet) -> Msg {
    let mut fixed = [0; RTMSG];
    fixed[0] = family(dst.addr());
    Msg::new(RTM_GETROUTE, 0, &fixed)
}

/// Requests everybody's routes.
pub fn dump_all() -> Msg {
    dump_protocol(libc::RTPROT_UNSPEC)
}

/// Returns the destination of a route in the main table that covers much of the internet. Private ranges are narrower.
pub fn outside_destination(body: &[u8]) -> Option<IpNet> {
    const WIDEST_PRIVATE_PREFIX: u8 = 7;
    // A route for only some sources, or for one TOS, does not count.
    let [family, prefix, 0, 0, table, ..] = *body.first_chunk::<RTMSG>()? else {
        return None;
    };
    let default = match family {
        AF_INET => IpNet::V4(Ipv4Net::default()),
        AF_INET6 => IpNet::V6(Ipv6Net::default()),
        _ => return None,
    };
    let dst = destination(body).unwrap_or(default);
    // No client has a multicast address, or one of the reserved ones above those.
    let has_clients = !matches!(dst.addr(), IpAddr::V4(ip) if ip.octets()[0] >= 224);
    (u32::from(table) == MAIN_TABLE && prefix < WIDEST_PRIVATE_PREFIX && has_clients).then_some(dst)
}

/// If the route is ours, returns whether it is for IPv6, and its table.
pub fn own_table(body: &[u8]) -> Option<(bool, u32)> {
    let ([family, _, _, _, _, protocol, ..], rest) = body.split_first_chunk::<RTMSG>()?;
    let table = wire::u32_at(wire::attr(rest, RTA_TABLE)?, 0)?;
    (*protocol == PROTOCOL).then_some((*family == AF_INET6, table))
}

/// Returns the link on which a route sends packets.
pub fn link_index(body: &[u8]) -> Option<u32> {
    let index = wire::u32_at(wire::attr(body.get(RTMSG..)?, RTA_OIF)?, 0)?;
    (body.get(7) == Some(&RTN_UNICAST)).then_some(index)
}

/// Returns a route's metric, and then 0 to 2 for IPv6's preferences from high to low.
pub fn rank(body: &[u8]) -> (u32, u8) {
    let attr = |kind| wire::attr(body.get(RTMSG..)?, kind);
    let metric = attr(RTA_PRIORITY).and_then(|value| wire::u32_at(value, 0));
    let preference = match attr(RTA_PREF) {
        Some([HIGH_PREFERENCE]) => 0,
        Some([LOW_PREFERENCE]) => 2,
        _ => 1,
    };
    (metric.unwrap_or(0), preference)
}

/// Requests the IPv6 route cache, which holds what the kernel learned about single destinations, such as path MTUs.
pub fn dump_ipv6_cache() -> Msg {
    let mut fixed = [0; RTMSG];
    fixed[0] = AF_INET6;
    fixed[8..].copy_from_slice(&RTM_F_CLONED.to_ne_bytes());
    Msg::new(RTM_GETROUTE, 0, &fixed)
}

/// Requests the route that a packet to the address would take.
pub fn lookup(address: IpAddr) -> Msg {
    let flags = match address {
        IpAddr::V4(_) => RTM_F_FIB_MATCH | RTM_F_LOOKUP_TABLE,
        IpAddr::V6(_) => RTM_F_FIB_MATCH,
    };
    let mut fixed = [0; RTMSG];
    fixed[0] = family(address);
    fixed[1] = IpNet::from(address).prefix_len();
    fixed[8..].copy_from_slice(&flags.to_ne_bytes());
    let mut msg = Msg::new(RTM_GETROUTE, 0, &fixed);
    msg.put(RTA_DST, &ip_bytes(address));
    msg
}

/// Returns the destination, the table and the link's index in the reply to a [`lookup`].
pub fn parse_lookup(body: &[u8], address: IpAddr) -> Option<(IpNet, u32, Option<u32>)> {
    let number = |kind| wire::u32_at(wire::attr(body.get(RTMSG..)?, kind)?, 0);
    let dst = IpNet::new(address, *body.get(1)?).ok()?.trunc();
    Some((dst, number(RTA_TABLE)?, number(RTA_OIF)))
}

/// Whether a route leads to hosts on a link, without a gateway.
pub fn is_direct(body: &[u8]) -> bool {
    let has = |kind| wire::attr(body.get(RTMSG..).unwrap_or_default(), kind).is_some();
    body.get(7) == Some(&RTN_UNICAST) && has(RTA_OIF) && !has(RTA_GATEWAY) && !has(RTA_VIA)
}

/// Returns `None` for a default route.
pub fn destination(body: &[u8]) -> Option<IpNet> {
    let address = wire::ip(wire::attr(body.get(RTMSG..)?, RTA_DST)?)?;
    IpNet::new(address, *body.get(1)?).ok()
}

/// Deletes a route that was dumped; `dumped` is the body of that message.
pub fn delete_dumped(dumped: &[u8]) -> Option<Msg> {
    let (fixed, attrs) = dumped.split_at_checked(RTMSG)?;
    let mut msg = Msg::new(RTM_DELROUTE, 0, fixed);
    msg.raw(attrs);
    Some(msg)
}

pub fn parse(body: &[u8], ns: &Ns, names: &BTreeMap<u32, String>) -> Option<ObservedEntry> {
    let (family, prefix) = (*body.first()?, *body.get(1)?);
    let kind = *body.get(7)?;
    let mut table = u32::from(*body.get(4)?);
    let (mut dst, mut via, mut link, mut group) = (None, None, None, None);
    for (kind, value) in attrs(body.get(RTMSG..)?) {
        match kind {
            RTA_DST => dst = wire::ip(value),
            RTA_OIF => link = names.get(&wire::u32_at(value, 0)?),
            RTA_GATEWAY => via = wire::ip(value),
            RTA_TABLE => table = wire::u32_at(value, 0)?,
            RTA_NH_ID => group = wire::u32_at(value, 0),
            _ => {}
        }
    }
    let default = match family {
        AF_INET => IpAddr::from([0; 4]),
        AF_INET6 => IpAddr::from([0; 16]),
        _ => return None,
    };
    let (ns, dst) = (ns.clone(), IpNet::new(dst.unwrap_or(default), prefix).ok()?);
    let ours = *body.get(5)? == PROTOCOL;
    let row = match group {
        _ if matches!(kind, RTN_UNREACHABLE | RTN_BLACKHOLE) => Row::Unreachable {
            ns,
            dst,
            blackhole: kind == RTN_BLACKHOLE,
        },
        Some(group) if kind == RTN_UNICAST && table == MAIN_TABLE => Row::MultipathRoute {
            ns,
            dst,
            group,
            link: String::new(),
        },
        _ if kind == RTN_LOCAL && ours => match dst.addr() {
            IpAddr::V4(ip) => Row::LocalRoute {
                ns,
                link: link?.clone(),
                ip,
            },
            IpAddr::V6(_) => return None,
        },
        _ if kind != RTN_UNICAST => return None,
        _ => Row::Route(Route {
            ns,
            dst,
            via,
            link: link?.clone(),
            table: (table != MAIN_TABLE).then_some(table),
            onlink: wire::u32_at(body, 8)? & RTNH_F_ONLINK != 0,
        }),
    };
    Some(ObservedEntry {
        row,
        ours,
        permanent: true,
    })
}
