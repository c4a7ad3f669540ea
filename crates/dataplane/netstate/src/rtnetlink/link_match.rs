//! Compares links in the kernel with their rows.

use super::link::ObservedLink;
use crate::row::{Link, LinkKind, Mac};

/// How an existing link compares with its row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkMatch {
    Equal,
    /// It differs in something that can be changed in place.
    Change,
    /// It differs in something that cannot be changed: the link must be deleted and created again.
    Recreate,
    /// It belongs to somebody else, so it must be left alone.
    Foreign,
    /// A bridge or VLAN link of somebody else, which is used as it is.
    UseAsIs,
}

/// Compares a link with its row, without the veth peer.
///
/// `master` is the index of the desired bridge, 0 for none. `own_netns` says that the link's namespace is ours, and so is
/// everything in it.
pub fn compare(
    link: &Link,
    seen: &ObservedLink,
    master: u32,
    mark: &str,
    own_netns: bool,
) -> LinkMatch {
    let kind = match link.kind {
        // It may be of any kind: the alias identifies it.
        LinkKind::MovedFromHost { .. } => seen.kind.as_str(),
        _ => link.kind.name(),
    };
    let same_fixed_options = match &link.kind {
        LinkKind::Bridge
        | LinkKind::Tun
        | LinkKind::Xfrm { .. }
        | LinkKind::Veth { .. }
        | LinkKind::VethUnmanagedPeer { .. } => true,
        LinkKind::MovedFromHost { .. } => seen.alias == mark,
        LinkKind::Vxlan {
            vni,
            port,
            local,
            mode,
            ..
        } => {
            let v = &seen.vxlan;
            (v.vni, v.port, v.local) == (*vni, *port, *local) && v.works_as(*mode)
        }
        LinkKind::Ipip { local } => seen.local == Some((*local).into()),
        LinkKind::WireGuard => true,
        LinkKind::Vlan { id, .. } => seen.vlan == *id,
        LinkKind::Macvlan { mode, .. } => seen.mode == mode.number(),
        LinkKind::Ipvlan { mode, flag, .. } => {
            (seen.mode, seen.flags) == (mode.number().into(), flag.number())
        }
    };
    if !own_netns && !seen.is_ours(mark) {
        let usable = match link.kind {
            LinkKind::Bridge => seen.kind == kind,
            LinkKind::Vlan { .. } => true,
            _ => false,
        };
        return if usable {
            LinkMatch::UseAsIs
        } else {
            LinkMatch::Foreign
        };
    }
    if seen.kind != kind || !same_fixed_options {
        return LinkMatch::Recreate;
    }
    let port = master == 0 || seen.port == link.port;
    let equal = seen.alias == mark
        && seen.up
        && seen.master == master
        && port
        && link.mac.is_none_or(|mac| seen.mac == Some(mac))
        && link.mtu.is_none_or(|mtu| seen.mtu == mtu);
    if equal {
        LinkMatch::Equal
    } else {
        LinkMatch::Change
    }
}

/// Compares the peer of a veth link with its row.
pub fn compare_peer(mac: Option<Mac>, mtu: Option<u32>, seen: &ObservedLink) -> LinkMatch {
    let equal = seen.up
        && mac.is_none_or(|mac| seen.mac == Some(mac))
        && mtu.is_none_or(|mtu| seen.mtu == mtu);
    match seen.kind.as_str() {
        "veth" if equal => LinkMatch::Equal,
        "veth" => LinkMatch::Change,
        _ => LinkMatch::Recreate,
    }
}
