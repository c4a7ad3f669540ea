//! Network interfaces.

use std::net::{IpAddr, Ipv4Addr};

use packet_types::Mac;

use super::macvlan_ipvlan::{IpvlanFlag, IpvlanMode, MacvlanMode, Parent};
use super::ns::Ns;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Link {
    pub ns: Ns,
    pub name: String,
    pub kind: LinkKind,
    pub mac: Option<Mac>,
    /// For a veth pair, the MTU of both ends.
    pub mtu: Option<u32>,
    /// The bridge, in the same namespace, that this link is a port of.
    pub master: Option<String>,
    pub port: BridgePort,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LinkKind {
    /// A bridge without spanning tree, forward delay and multicast snooping, whose MAC does not change with its ports.
    ///
    /// An existing bridge that is not ours is used as it is and never removed.
    Bridge,
    /// A veth pair: one row for both ends. The peer is created directly in its own namespace.
    Veth { peer: VethPeer },
    /// A VXLAN device in the link's namespace, with its UDP socket in `socket_ns`.
    ///
    /// An IPv6 underlay needs `local`.
    Vxlan {
        vni: u32,
        port: u16,
        local: Option<IpAddr>,
        socket_ns: Ns,
        mode: VxlanMode,
    },
    /// An IPIP tunnel without a fixed far end: the gateway of a route is the host that packets are sent to.
    Ipip { local: Ipv4Addr },
    /// A WireGuard device. Its settings and peers are rows of their own.
    WireGuard,
    /// A veth pair whose peer, created in the host's namespace, is for another program. That program moves the peer to where
    /// it needs it; the peer is neither checked nor repaired here.
    VethUnmanagedPeer { peer: String, mac: Option<Mac> },
    /// A link that another program, such as a network plugin, created in the host's namespace under the name `from`.
    ///
    /// It is moved into this namespace, and back when the row is removed. A link that the host itself uses is refused.
    MovedFromHost { from: String },
    /// An 802.1Q VLAN on `parent`, which is a link in the same namespace.
    ///
    /// An existing link of that name that is not ours, whatever its kind, is used as it is and never removed.
    Vlan { parent: String, id: u16 },
    /// A macvlan link. Without `mac` the kernel picks a random address.
    Macvlan { parent: Parent, mode: MacvlanMode },
    /// A TUN device: IP packets that leave through it are read by a process, and those that the process writes arrive on it.
    ///
    /// It exists without the process; packets are dropped then. Several processes can have it open, each with its own queue
    /// (`IFF_MULTI_QUEUE`, `IFF_VNET_HDR`).
    Tun,
    /// The kernel encrypts packets that leave through this link, as the [`EspKey`](super::EspKey) and
    /// [`EspPolicy`](super::EspPolicy) rows in the namespace `outside` say, and sends them from there. Packets that they decrypt
    /// arrive on it. It drops all others. There can be one for each `outside`.
    Xfrm { outside: Ns },
    /// An ipvlan link, which shares the MAC address of `parent`.
    Ipvlan {
        parent: Parent,
        mode: IpvlanMode,
        flag: IpvlanFlag,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum VxlanMode {
    /// For a port of a bridge. It learns no addresses, and answers ARP requests and neighbour solicitations from the
    /// `Neighbour` rows.
    Bridged,
    /// For the link of routes. `gbp` carries packets' marks to the other host (Group Based Policy).
    Routed {
        learning: bool,
        gbp: bool,
        /// The index of the only link by which a new device sends. An adopted device keeps its own.
        lower: Option<u32>,
    },
}

impl LinkKind {
    /// The kernel's name for this kind.
    pub fn name(&self) -> &'static str {
        match self {
            LinkKind::Bridge => "bridge",
            LinkKind::Veth { .. } | LinkKind::VethUnmanagedPeer { .. } => "veth",
            LinkKind::Vxlan { .. } => "vxlan",
            LinkKind::Ipip { .. } => "ipip",
            LinkKind::WireGuard => "wireguard",
            LinkKind::Vlan { .. } => "vlan",
            LinkKind::Macvlan { .. } => "macvlan",
            LinkKind::Ipvlan { .. } => "ipvlan",
            LinkKind::Tun => "tun",
            LinkKind::Xfrm { .. } => "xfrm",
            LinkKind::MovedFromHost { .. } => "foreign",
        }
    }
}

impl Link {
    /// Namespace and name of the link that this one is stacked on (VLAN, macvlan and ipvlan only).
    pub(crate) fn parent(&self) -> Option<(&Ns, &str)> {
        match &self.kind {
            LinkKind::Vlan { parent, .. } => Some((&self.ns, parent)),
            LinkKind::Macvlan { parent, .. } | LinkKind::Ipvlan { parent, .. } => {
                Some((&parent.ns, &parent.name))
            }
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VethPeer {
    pub ns: Ns,
    pub name: String,
    pub mac: Option<Mac>,
}

/// Options of a bridge port. The default is the kernel's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BridgePort {
    pub hairpin: bool,
    pub isolated: bool,
    pub proxy_arp: bool,
    pub no_learning: bool,
    /// Do not flood unknown unicast frames to this port.
    pub no_flood: bool,
}
