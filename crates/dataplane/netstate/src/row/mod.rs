//! Rows: plain data that says what the kernel's network state should contain.
//!
//! Each row is one kernel object. `key` tells which rows describe the same object, `text` prints them as `ip` and `nft`
//! would.

mod esp;
pub mod key;
mod link;
mod macvlan_ipvlan;
pub mod nft;
pub mod nft_text;
mod ns;
mod policy_filter;
mod route;
pub mod text;
mod wireguard;

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

pub use esp::{EspKey, EspPolicy};
pub use link::{BridgePort, Link, LinkKind, VethPeer, VxlanMode};
pub use macvlan_ipvlan::{IpvlanFlag, IpvlanMode, MacvlanMode, Parent};
pub use ns::Ns;
pub use packet_types::{Mac, Ports};
pub use policy_filter::{FilterKey, FilterMode, FilteredEndpoint, PolicyFilter, Proof};
pub use route::{Nexthop, NexthopGroup, Route};
pub use wireguard::{SecretKey, WireGuard, WireGuardPeer};

/// How a service's connections are spread over its backends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BalancePolicy {
    #[default]
    Random,
    /// All connections from one network namespace go to the same backend, as long as that backend exists.
    Sticky,
    /// The backend with the fewest open connections from this host. With more than sixteen backends, only sixteen of them
    /// are compared.
    LeastConnections,
}

/// One kernel object that should exist.
///
/// Several owners may declare the same row; it is removed with the last of them. If they declare the same object with
/// different contents (two VTEPs for one MAC), the newest declaration wins, and the older one applies again when the newer
/// is withdrawn.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Row {
    /// A named network namespace, with `lo` up.
    Netns(Ns),
    /// The programs in this namespace may change its links, entries and sysctls. These are set up when their rows are declared,
    /// and are never repaired. Our nftables tables there still are.
    ///
    /// If the namespace exists already, the rows that come with this one count as set up: a restarted daemon declares them so.
    SelfManaged(Ns),
    Link(Link),
    Address {
        ns: Ns,
        link: String,
        address: IpNet,
    },
    Route(Route),
    Nexthop(Nexthop),
    NexthopGroup(NexthopGroup),
    /// A route in the main table whose gateway is any member of a nexthop group.
    MultipathRoute {
        ns: Ns,
        dst: IpNet,
        group: u32,
        /// The link that the group's members are on.
        link: String,
    },
    /// Keeps packets to a loopback address in the namespace, also if their socket is bound to this link.
    LocalRoute {
        ns: Ns,
        link: String,
        ip: std::net::Ipv4Addr,
    },
    /// Refuses packets to `dst` while no other route leads there, so that they do not take the default route.
    Unreachable {
        ns: Ns,
        dst: IpNet,
        /// Drops them without telling the sender.
        blackhole: bool,
    },
    /// Accepts packets to 127.0.0.0/8 on this link if their destination was translated to it: the
    /// sysctl `route_localnet`, with a filter that drops packets which arrive with a loopback
    /// address, unless they have [`LOOPBACK_REPLY_MARK`](crate::LOOPBACK_REPLY_MARK).
    RouteLocalnet {
        ns: Ns,
        link: String,
    },
    /// A policy rule: packets whose firewall mark, under `mask`, equals `mark` are routed by `table`.
    FwmarkRule {
        ns: Ns,
        v6: bool,
        mark: u32,
        mask: u32,
        table: u32,
    },
    /// Sockets in `ns` that connect to an address in `subnet` use the services of `network`.
    ServiceClients {
        ns: Ns,
        subnet: IpNet,
        network: u32,
    },
    /// Connections to `address` in `network` go to one of the backends, which are of the same address family. Needs
    /// [`NetState::has_socket_balancing`](crate::NetState::has_socket_balancing).
    Service {
        network: u32,
        address: IpAddr,
        backends: BTreeSet<IpAddr>,
        policy: BalancePolicy,
    },
    /// Carries packets of a VXLAN device past it and its bridge: between the containers on the bridge, and from and to the
    /// hosts of the device's `Fdb` rows. The device needs a local IPv4 address. All other packets still go through it, and some
    /// of these, so that the host's firewall, IPsec policies and routes apply to all.
    ///
    /// Frames with the MAC of another container are dropped, or [marked](crate::SPOOFED_MAC_MARK) if another host sent them.
    ///
    /// The network works without this row. So a failure is logged, and not an error. Needs
    /// [`NetState::has_fast_path`](crate::NetState::has_fast_path).
    FastPath {
        ns: Ns,
        vxlan: String,
        vni: u32,
        /// The end in `ns` of a veth pair to the namespace of the device's socket, which nothing else uses. If that is not the
        /// host's, the local address has to be on a TUN device.
        crossing: String,
    },
    /// A packet that the host sends to its loopback interface with [`RECEIVE_AGAIN_MARK`](crate::RECEIVE_AGAIN_MARK) arrives once
    /// more on the link where it came in, in a multicast frame. If an IPv6 packet was reassembled, its last fragment must have been sent there just
    /// before, with [`NOTE_LINK_MARK`](crate::NOTE_LINK_MARK).
    ///
    /// Rules have to work without this row. So a failure is logged, and not an error.
    ReceiveAgain,
    PolicyFilter(Box<PolicyFilter>),
    Neighbour {
        ns: Ns,
        link: String,
        ip: IpAddr,
        mac: Mac,
    },
    /// A forwarding entry of a VXLAN device: frames for `mac` are sent to the VTEP `dst`. With [`Mac::ANY`], these are
    /// broadcasts, multicasts, and frames for unknown addresses. They are sent to the VTEPs of all such rows.
    Fdb {
        ns: Ns,
        link: String,
        mac: Mac,
        dst: IpAddr,
    },
    WireGuard(WireGuard),
    WireGuardPeer(WireGuardPeer),
    EspKey(EspKey),
    EspPolicy(EspPolicy),
    /// A setting under `/proc/sys/net`. `key` has dots (`net.ipv4.ip_forward`), or slashes if an interface name in it has
    /// a dot.
    ///
    /// `ethtool/LINK/FEATURE` is accepted too, with the name of an [`Offload`](crate::ethtool::Offload) and the value `on`
    /// or `off`.
    ///
    /// Removing the row leaves the setting as it is, because its former value is unknown.
    Sysctl {
        ns: Ns,
        key: String,
        value: String,
    },
    NftTable(nft::Table),
    NftChain(nft::Chain),
    NftSet(nft::Set),
    NftElement(nft::Element),
    NftRule(nft::Rule),
}

impl From<PolicyFilter> for Row {
    fn from(filter: PolicyFilter) -> Self {
        Self::PolicyFilter(Box::new(filter))
    }
}
