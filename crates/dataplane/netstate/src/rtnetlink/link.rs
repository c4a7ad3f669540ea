//! Network interfaces: `RTM_NEWLINK` and related messages.

use std::net::IpAddr;
use std::os::fd::RawFd;

use encodings::fnv;

use crate::netlink::wire::{self, Msg, attr, attrs, ip_bytes};
use crate::row::{BridgePort, Link, LinkKind, Mac, VethPeer, VxlanMode};

pub const RTM_NEWLINK: u16 = 16;
pub const RTM_DELLINK: u16 = 17;
const RTM_GETLINK: u16 = 18;

/// The index of `lo` in every namespace.
pub const LOOPBACK: u32 = 1;

const IFF_UP: u32 = 1;
const IFF_LOWER_UP: u32 = 1 << 16;

const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_LINK: u16 = 5;
const IFLA_MASTER: u16 = 10;
const IFLA_LINKINFO: u16 = 18;
const IFLA_IFALIAS: u16 = 20;
const IFLA_STATS64: u16 = 23;
const IFLA_GROUP: u16 = 27;
const IFLA_NET_NS_FD: u16 = 28;

const INFO_KIND: u16 = 1;
const INFO_DATA: u16 = 2;
const INFO_SLAVE_KIND: u16 = 4;
const INFO_SLAVE_DATA: u16 = 5;

const BR_FORWARD_DELAY: u16 = 1;
const BR_STP_STATE: u16 = 5;
const BR_MCAST_SNOOPING: u16 = 23;

const VETH_PEER: u16 = 1;

const BRPORT_HAIRPIN: u16 = 4;
const BRPORT_LEARNING: u16 = 8;
const BRPORT_UNICAST_FLOOD: u16 = 9;
const BRPORT_PROXY_ARP: u16 = 10;
const BRPORT_ISOLATED: u16 = 33;

const VXLAN_ID: u16 = 1;
const VXLAN_LINK: u16 = 3;
const VXLAN_LOCAL: u16 = 4;
const VXLAN_LEARNING: u16 = 7;
const VXLAN_PROXY: u16 = 11;
const VXLAN_L2MISS: u16 = 13;
const VXLAN_L3MISS: u16 = 14;
const VXLAN_PORT: u16 = 15;
const VXLAN_LOCAL6: u16 = 17;
const VXLAN_GBP: u16 = 23;

const IPTUN_LOCAL: u16 = 2;

const VLAN_ID: u16 = 1;

const XFRM_IF_ID: u16 = 2;

/// `IFLA_MACVLAN_MODE` and `IFLA_IPVLAN_MODE`
const MACVLAN_IPVLAN_MODE: u16 = 1;
const IPVLAN_FLAGS: u16 = 2;

/// Builds `struct ifinfomsg`. `index` is 0 where the link is given by name; `change` is the mask of `flags` to set.
fn header(index: u32, flags: u32, change: u32) -> [u8; 16] {
    let mut fixed = [0; 16];
    fixed[4..8].copy_from_slice(&index.to_ne_bytes());
    fixed[8..12].copy_from_slice(&flags.to_ne_bytes());
    fixed[12..16].copy_from_slice(&change.to_ne_bytes());
    fixed
}

pub fn up(index: u32) -> Msg {
    Msg::new(RTM_NEWLINK, 0, &header(index, IFF_UP, IFF_UP))
}

pub fn get(name: &str) -> Msg {
    let mut msg = Msg::new(RTM_GETLINK, 0, &header(0, 0, 0));
    msg.str(IFLA_IFNAME, name);
    msg
}

pub fn get_by_index(index: u32) -> Msg {
    Msg::new(RTM_GETLINK, 0, &header(index, 0, 0))
}

pub fn dump() -> Msg {
    Msg::new(RTM_GETLINK, 0, &header(0, 0, 0))
}

pub fn delete(index: u32) -> Msg {
    Msg::new(RTM_DELLINK, 0, &header(index, 0, 0))
}

/// A link group that nobody else uses, for deleting several links in one request.
const DELETION_GROUP: u32 = 0x706f_6e74;

/// Puts a link into the group that [`delete_group`] deletes.
pub fn add_to_deletion_group(index: u32) -> Msg {
    let mut msg = Msg::new(RTM_NEWLINK, 0, &header(index, 0, 0));
    msg.u32(IFLA_GROUP, DELETION_GROUP);
    msg
}

pub fn delete_group() -> Msg {
    let mut msg = Msg::new(RTM_DELLINK, 0, &header(0, 0, 0));
    msg.u32(IFLA_GROUP, DELETION_GROUP);
    msg
}

/// The link group of a new link until its alias is set.
///
/// The alias marks a link as ours, but cannot be set on creation. If the daemon dies in between, the group tells its
/// successor that the link is ours. The same number marks ESP keys and policies.
pub fn creation_group(mark: &str) -> u32 {
    fnv::hash32(mark.bytes()) & 0x7fff_ffff
}

/// Links and namespaces that a new link refers to.
#[derive(Clone, Copy, Debug, Default)]
pub struct Refs {
    /// Index of its bridge.
    pub master: Option<u32>,
    /// Index of the link that it is stacked on.
    pub parent: Option<u32>,
    /// Namespace of the veth peer.
    pub peer: Option<RawFd>,
    /// Namespace of the link itself, if the request is sent in another one.
    pub target: Option<RawFd>,
}

/// Creates a link.
///
/// The request is sent in the link's namespace, with two exceptions: a VXLAN device is requested in the namespace of its
/// UDP socket, and a link with a parent in the parent's. `target` then says where the link is created, so that it never has
/// to be moved.
pub fn create(link: &Link, refs: Refs, mark: &str) -> Msg {
    let mut msg = Msg::new(RTM_NEWLINK, wire::CREATE | wire::EXCL, &header(0, 0, 0));
    msg.str(IFLA_IFNAME, &link.name);
    msg.u32(IFLA_GROUP, creation_group(mark));
    if let Some(fd) = refs.target {
        msg.u32(IFLA_NET_NS_FD, fd as u32);
    }
    basics(&mut msg, link.mac, link.mtu);
    if let Some(master) = refs.master {
        msg.u32(IFLA_MASTER, master);
    }
    if let Some(parent) = refs.parent {
        msg.u32(IFLA_LINK, parent);
    }
    let name = link.kind.name();
    msg.nest(IFLA_LINKINFO, |info| match &link.kind {
        LinkKind::Bridge => {
            info.str(INFO_KIND, name).nest(INFO_DATA, |data| {
                data.u32(BR_FORWARD_DELAY, 0)
                    .u32(BR_STP_STATE, 0)
                    .u8(BR_MCAST_SNOOPING, 0);
            });
        }
        LinkKind::Veth {
            peer: VethPeer {
                name: peer, mac, ..
            },
        }
        | LinkKind::VethUnmanagedPeer { peer, mac } => {
            info.str(INFO_KIND, name).nest(INFO_DATA, |data| {
                data.nest(VETH_PEER, |msg| {
                    msg.raw(&header(0, 0, 0)).str(IFLA_IFNAME, peer);
                    basics(msg, *mac, link.mtu);
                    if let Some(fd) = refs.peer {
                        msg.u32(IFLA_NET_NS_FD, fd as u32);
                    }
                });
            });
        }
        LinkKind::Ipip { local } => {
            info.str(INFO_KIND, name).nest(INFO_DATA, |data| {
                data.put(IPTUN_LOCAL, &local.octets());
            });
        }
        LinkKind::WireGuard => {
            info.str(INFO_KIND, name);
        }
        LinkKind::Xfrm { .. } => {
            info.str(INFO_KIND, name).nest(INFO_DATA, |data| {
                data.u32(XFRM_IF_ID, creation_group(mark));
            });
        }
        // Created by another program, or not by netlink (`tun.rs`).
        LinkKind::MovedFromHost { .. } | LinkKind::Tun => {}
        LinkKind::Vxlan {
            vni,
            port,
            local,
            mode,
            ..
        } => {
            let (proxy, learning, gbp) = match *mode {
                VxlanMode::Bridged => (true, false, false),
                VxlanMode::Routed { learning, gbp, .. } => (false, learning, gbp),
            };
            info.str(INFO_KIND, name).nest(INFO_DATA, |data| {
                data.u32(VXLAN_ID, *vni)
                    .put(VXLAN_PORT, &port.to_be_bytes())
                    .u8(VXLAN_LEARNING, learning.into())
                    .u8(VXLAN_PROXY, proxy.into());
                if let VxlanMode::Routed {
                    lower: Some(index), ..
                } = *mode
                {
                    data.u32(VXLAN_LINK, index);
                }
                if gbp {
                    data.put(VXLAN_GBP, &[]);
                }
                if let Some(local) = local {
                    let kind = if local.is_ipv4() {
                        VXLAN_LOCAL
                    } else {
                        VXLAN_LOCAL6
                    };
                    data.put(kind, &ip_bytes(*local));
                }
            });
        }
        LinkKind::Vlan { id, .. } => {
            info.str(INFO_KIND, name).nest(INFO_DATA, |data| {
                data.put(VLAN_ID, &id.to_ne_bytes());
            });
        }
        LinkKind::Macvlan { mode, .. } => {
            info.str(INFO_KIND, name).nest(INFO_DATA, |data| {
                data.u32(MACVLAN_IPVLAN_MODE, mode.number());
            });
        }
        LinkKind::Ipvlan { mode, flag, .. } => {
            info.str(INFO_KIND, name).nest(INFO_DATA, |data| {
                data.put(MACVLAN_IPVLAN_MODE, &mode.number().to_ne_bytes())
                    .put(IPVLAN_FLAGS, &flag.number().to_ne_bytes());
            });
        }
    });
    msg
}

/// Requests a link with an invalid MAC address. Every kernel refuses that; one without such links answers
/// `EOPNOTSUPP`.
pub fn probe(kind: &str) -> Msg {
    let mut msg = Msg::new(RTM_NEWLINK, wire::CREATE | wire::EXCL, &header(0, 0, 0));
    msg.put(IFLA_ADDRESS, &[0xff; 6]);
    msg.nest(IFLA_LINKINFO, |info| {
        info.str(INFO_KIND, kind);
    });
    msg
}

fn basics(msg: &mut Msg, mac: Option<Mac>, mtu: Option<u32>) {
    if let Some(mac) = mac {
        msg.put(IFLA_ADDRESS, &mac.0);
    }
    if let Some(mtu) = mtu {
        msg.u32(IFLA_MTU, mtu);
    }
}

/// Completes a new link: the first message marks it as ours and sets its bridge port options, the second sets it up.
///
/// The order matters: changing a link that is up makes the kernel walk all IPv6 routes of the namespace.
pub fn configure(index: u32, alias: &str, port: Option<BridgePort>) -> [Msg; 2] {
    let mut msg = Msg::new(RTM_NEWLINK, 0, &header(index, 0, 0));
    msg.put(IFLA_IFALIAS, alias.as_bytes()).u32(IFLA_GROUP, 0);
    if let Some(port) = port {
        msg.nest(IFLA_LINKINFO, |info| {
            info.str(INFO_SLAVE_KIND, "bridge")
                .nest(INFO_SLAVE_DATA, |data| {
                    data.u8(BRPORT_HAIRPIN, port.hairpin.into())
                        .u8(BRPORT_LEARNING, (!port.no_learning).into())
                        .u8(BRPORT_UNICAST_FLOOD, (!port.no_flood).into())
                        .u8(BRPORT_PROXY_ARP, port.proxy_arp.into())
                        .u8(BRPORT_ISOLATED, port.isolated.into());
                });
        });
    }
    [msg, up(index)]
}

/// Changes an existing link. `master` 0 removes it from its bridge.
pub fn change(index: u32, mac: Option<Mac>, mtu: Option<u32>, master: Option<u32>) -> Msg {
    let mut msg = Msg::new(RTM_NEWLINK, 0, &header(index, 0, 0));
    basics(&mut msg, mac, mtu);
    if let Some(master) = master {
        msg.u32(IFLA_MASTER, master);
    }
    msg
}

/// Renames a link, which must be down.
pub fn rename(index: u32, name: &str) -> Msg {
    let mut msg = Msg::new(RTM_NEWLINK, 0, &header(index, 0, 0));
    msg.str(IFLA_IFNAME, name);
    msg
}

/// Moves a link to another namespace and gives it a new name and alias there. It is down afterwards.
pub fn move_to_netns(index: u32, to: RawFd, name: &str, alias: &str) -> Msg {
    let mut msg = Msg::new(RTM_NEWLINK, 0, &header(index, 0, IFF_UP));
    msg.u32(IFLA_NET_NS_FD, to as u32)
        .str(IFLA_IFNAME, name)
        .put(IFLA_IFALIAS, alias.as_bytes());
    msg
}

/// A link that exists in the kernel.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObservedLink {
    pub index: u32,
    pub name: String,
    pub kind: String,
    pub alias: String,
    pub group: u32,
    pub mac: Option<Mac>,
    pub mtu: u32,
    pub up: bool,
    pub has_carrier: bool,
    /// Index of its bridge, 0 for none.
    pub master: u32,
    /// Index of the veth peer or the parent, in the namespace of that link.
    pub other: u32,
    pub port: BridgePort,
    pub vxlan: ObservedVxlan,
    /// Local address of an IPIP tunnel.
    pub local: Option<IpAddr>,
    pub vlan: u16,
    /// The kernel's number for a macvlan or ipvlan mode.
    pub mode: u32,
    /// Flags of an ipvlan link.
    pub flags: u16,
    pub sent_packets: u64,
}

impl ObservedLink {
    /// Whether we created the link: it has our alias, or none yet but our creation group.
    pub fn is_ours(&self, mark: &str) -> bool {
        self.alias == mark || (self.alias.is_empty() && self.group == creation_group(mark))
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObservedVxlan {
    pub vni: u32,
    pub port: u16,
    pub local: Option<IpAddr>,
    pub lower: Option<u32>,
    pub learning: bool,
    pub gbp: bool,
    pub proxy: bool,
    /// `l2miss` or `l3miss` is on.
    pub reports_misses: bool,
}

impl ObservedVxlan {
    pub fn mode(&self) -> VxlanMode {
        let Self { learning, gbp, .. } = *self;
        if self.proxy && !learning && !gbp {
            VxlanMode::Bridged
        } else {
            VxlanMode::Routed {
                learning,
                gbp,
                lower: None,
            }
        }
    }

    /// `proxy` makes no difference to routes, whose gateways have permanent neighbour entries.
    pub fn works_as(&self, mode: VxlanMode) -> bool {
        let fits = match mode {
            VxlanMode::Bridged => self.mode() == mode,
            VxlanMode::Routed { learning, gbp, .. } => self.learning == learning && self.gbp == gbp,
        };
        fits && !self.reports_misses
    }
}

/// Parses the body of `RTM_NEWLINK` or `RTM_DELLINK`. Returns `None` for the partial notifications of bridges.
pub fn parse(body: &[u8]) -> Option<ObservedLink> {
    if *body.first()? != 0 {
        return None;
    }
    let mut seen = ObservedLink {
        index: wire::u32_at(body, 4)?,
        up: wire::u32_at(body, 8)? & IFF_UP != 0,
        has_carrier: wire::u32_at(body, 8)? & IFF_LOWER_UP != 0,
        ..ObservedLink::default()
    };
    for (kind, value) in attrs(body.get(16..)?) {
        match kind {
            IFLA_ADDRESS => seen.mac = value.try_into().ok().map(Mac),
            IFLA_IFNAME => seen.name = wire::text(value),
            IFLA_MTU => seen.mtu = wire::u32_at(value, 0)?,
            IFLA_LINK => seen.other = wire::u32_at(value, 0)?,
            IFLA_MASTER => seen.master = wire::u32_at(value, 0)?,
            IFLA_GROUP => seen.group = wire::u32_at(value, 0)?,
            IFLA_IFALIAS => seen.alias = wire::text(value),
            // The second counter of `struct rtnl_link_stats64`.
            IFLA_STATS64 => seen.sent_packets = u64::from_ne_bytes(*value.get(8..)?.first_chunk()?),
            IFLA_LINKINFO => parse_info(value, &mut seen),
            _ => {}
        }
    }
    Some(seen)
}

fn parse_info(value: &[u8], seen: &mut ObservedLink) {
    seen.kind = attr(value, INFO_KIND).map_or_default(wire::text);
    if let Some(data) = attr(value, INFO_SLAVE_DATA) {
        let on = |kind| attr(data, kind).is_some_and(|v| v.first() == Some(&1));
        seen.port = BridgePort {
            hairpin: on(BRPORT_HAIRPIN),
            isolated: on(BRPORT_ISOLATED),
            proxy_arp: on(BRPORT_PROXY_ARP),
            no_learning: !on(BRPORT_LEARNING),
            no_flood: !on(BRPORT_UNICAST_FLOOD),
        };
    }
    let Some(data) = attr(value, INFO_DATA) else {
        return;
    };
    let number = |kind| attr(data, kind).and_then(|v| wire::u16_at(v, 0));
    match seen.kind.as_str() {
        "vlan" => seen.vlan = number(VLAN_ID).unwrap_or_default(),
        "ipip" => seen.local = attr(data, IPTUN_LOCAL).and_then(wire::ip),
        "macvlan" => {
            let mode = attr(data, MACVLAN_IPVLAN_MODE).and_then(|v| wire::u32_at(v, 0));
            seen.mode = mode.unwrap_or_default();
        }
        "ipvlan" => {
            seen.mode = number(MACVLAN_IPVLAN_MODE).unwrap_or_default().into();
            seen.flags = number(IPVLAN_FLAGS).unwrap_or_default();
        }
        _ => {}
    }
    if seen.kind == "vxlan" {
        let on = |kind| attr(data, kind).is_some_and(|v| v.first() == Some(&1));
        seen.vxlan = ObservedVxlan {
            vni: attr(data, VXLAN_ID)
                .and_then(|v| wire::u32_at(v, 0))
                .unwrap_or_default(),
            port: attr(data, VXLAN_PORT)
                .and_then(|v| v.try_into().ok())
                .map_or(0, u16::from_be_bytes),
            local: attr(data, VXLAN_LOCAL)
                .or_else(|| attr(data, VXLAN_LOCAL6))
                .and_then(wire::ip)
                .filter(|ip| !ip.is_unspecified()),
            lower: attr(data, VXLAN_LINK).and_then(|v| wire::u32_at(v, 0)),
            learning: on(VXLAN_LEARNING),
            gbp: attr(data, VXLAN_GBP).is_some(),
            proxy: on(VXLAN_PROXY),
            reports_misses: on(VXLAN_L2MISS) || on(VXLAN_L3MISS),
        };
    }
}
