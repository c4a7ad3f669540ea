//! Compares the contents of a network namespace with the desired rows.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

use crate::apply::needs_deleted_link;
use crate::desired::{Change, Desired};
use crate::kernel::Kernel;
use crate::observe::{Observed, owns_entries_of};
use crate::row::key::{Item, Key};
use crate::row::{IpvlanFlag, IpvlanMode, Link, LinkKind, MacvlanMode, Ns, Parent, Row, VethPeer};
use crate::rtnetlink::entry;
use crate::rtnetlink::link::ObservedLink;
use crate::rtnetlink::link_match::{self, LinkMatch};
use crate::sysctl;

/// A description of a difference, and the change that repairs it.
pub type Drift = (String, Change);

impl Kernel {
    /// Whether any of these links differs from its row. Reads only these links, not the whole namespace.
    pub fn have_links_drifted(
        &mut self,
        ns: &Ns,
        desired: &Desired,
        names: &BTreeSet<String>,
    ) -> bool {
        let wanted = |name: &str| {
            let item = Item::Link(name.to_owned());
            match desired.get(&Key {
                ns: ns.clone(),
                item,
            }) {
                Some(Row::Link(link)) => Some(link),
                _ => None,
            }
        };
        let masters = names
            .iter()
            .filter_map(|name| wanted(name)?.master.as_deref());
        let all: BTreeSet<&str> = names.iter().map(String::as_str).chain(masters).collect();
        let all: Vec<&str> = all.into_iter().collect();
        let Ok(found) = self.links(ns, &all) else {
            return true;
        };
        let mut observed = Observed::default();
        let found = found.into_iter().flatten();
        observed
            .links
            .extend(found.map(|link| (link.name.clone(), link)));
        names.iter().any(|name| match wanted(name) {
            Some(link) => link_drift(link, &observed, &self.mark) != LinkDrift::None,
            None => desired
                .link_of_peer(ns, name)
                .is_some_and(|key| peer_drift(desired, key, name, &observed).is_some()),
        })
    }
}

/// Compares links, entries and sysctls of a namespace. With `remove_undeclared`, objects that are ours but that nobody has
/// declared count as differences, too.
pub fn diff(
    ns: &Ns,
    desired: &Desired,
    observed: &Observed,
    mark: &str,
    remove_undeclared: bool,
) -> Vec<Drift> {
    let mut drifts = Vec::new();
    let entries = desired.peer_entries_in(ns).map(|row| (row.key(), row));
    let entries: Vec<_> = entries
        .filter(|(key, _)| !observed.is_as_desired(key))
        .collect();
    for (key, row) in desired
        .in_ns(ns)
        .chain(entries.iter().map(|(key, row)| (key, row)))
    {
        let old = match &key.item {
            Item::Netns
            | Item::SelfManaged
            | Item::ReceiveAgain
            | Item::Nft(..)
            | Item::ServiceClients(_)
            | Item::Service(..)
            | Item::PolicyFilter(_)
            | Item::FastPath(_) => continue,
            Item::Link(name) => {
                let Row::Link(link) = row else { continue };
                match link_drift(link, observed, mark) {
                    LinkDrift::None => continue,
                    LinkDrift::Missing => None,
                    LinkDrift::Different => {
                        let link = observed.links.get(name).map(|link| link_row(ns, link));
                        link.or(Some(row.clone()))
                    }
                }
            }
            Item::Sysctl(name) => {
                let Row::Sysctl { value, .. } = row else {
                    continue;
                };
                match observed.sysctls.get(key).cloned().flatten() {
                    Some(found) if sysctl::is_same_value(&found, value) => continue,
                    Some(found) => Some(Row::Sysctl {
                        ns: ns.clone(),
                        key: name.clone(),
                        value: found,
                    }),
                    None => None,
                }
            }
            _ if observed.is_as_desired(key) => continue,
            _ => match observed.entries.get(key) {
                Some(found) if found.permanent && entry::matches(row, &found.row) => continue,
                Some(found) => Some(found.row.clone()),
                None => None,
            },
        };
        if needs_deleted_link(row, desired, |name| observed.links.contains_key(name)) {
            continue;
        }
        let is_down = |name: &String| observed.links.get(name).is_some_and(|link| !link.up);
        let text = match (&old, &key.item) {
            (None, _) => format!("{row} was missing"),
            (Some(_), Item::Link(name)) if is_down(name) => format!("{row} was down"),
            (Some(_), Item::Address(..)) => format!("a route of {row} was missing"),
            (Some(old), _) => format!("{row} was {old} instead"),
        };
        let change = Change {
            key: key.clone(),
            old,
            new: Some(row.clone()),
        };
        drifts.push((text, change));
    }
    add_peer_drifts(ns, desired, observed, &mut drifts);
    if remove_undeclared {
        add_undeclared(ns, desired, observed, mark, &mut drifts);
    }
    drifts
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkDrift {
    None,
    Missing,
    Different,
}

fn link_drift(link: &Link, observed: &Observed, mark: &str) -> LinkDrift {
    let Some(found) = observed.links.get(&link.name) else {
        return LinkDrift::Missing;
    };
    let master = match &link.master {
        None => 0,
        // If the bridge is missing, use an index that no link has.
        Some(name) => observed.links.get(name).map_or(u32::MAX, |m| m.index),
    };
    let own_netns = matches!(link.ns, Ns::Named(_));
    match link_match::compare(link, found, master, mark, own_netns) {
        LinkMatch::Equal => LinkDrift::None,
        LinkMatch::UseAsIs if found.up => LinkDrift::None,
        _ => LinkDrift::Different,
    }
}

/// Compares a veth peer with its row. Returns a description of the difference, and the row of the veth link.
fn peer_drift<'a>(
    desired: &'a Desired,
    key: &Key,
    name: &str,
    observed: &Observed,
) -> Option<(String, &'a Row)> {
    let row @ Row::Link(link) = desired.get(key)? else {
        return None;
    };
    let LinkKind::Veth { peer } = &link.kind else {
        return None;
    };
    let difference = match observed.links.get(name) {
        None => "missing",
        Some(found) if !found.up => "down",
        Some(found) if link_match::compare_peer(peer.mac, link.mtu, found) != LinkMatch::Equal => {
            "changed"
        }
        Some(_) => return None,
    };
    Some((format!("peer {name} of {row} was {difference}"), row))
}

/// Adds the differences of veth peers that are in this namespace.
fn add_peer_drifts(ns: &Ns, desired: &Desired, observed: &Observed, drifts: &mut Vec<Drift>) {
    for (name, key) in desired.peers_in(ns) {
        let Some((text, row)) = peer_drift(desired, key, name, observed) else {
            continue;
        };
        if drifts.iter().all(|(_, change)| change.key != *key) {
            let change = Change::update(Some(row.clone()), row.clone());
            drifts.push((text, change));
        }
    }
}

/// Whether a route needs ESP keys in this namespace and none is declared. After a restart, the daemon knows them later than the route.
fn awaits_keys(ns: &Ns, desired: &Desired) -> bool {
    let encrypts = LinkKind::Xfrm {
        outside: ns.clone(),
    };
    let needs_keys = |row: &Row| {
        let Row::Route(route) = row else { return false };
        let link = Key {
            ns: route.ns.clone(),
            item: Item::Link(route.link.clone()),
        };
        matches!(desired.get(&link), Some(Row::Link(link)) if link.kind == encrypts)
    };
    let has_keys = desired
        .in_ns(ns)
        .any(|(_, row)| matches!(row, Row::EspKey(_)));
    !has_keys
        && desired
            .from(&Key::first(&Ns::Host))
            .any(|(_, row)| needs_keys(row))
}

/// Adds objects that are ours but that nobody has declared.
fn add_undeclared(
    ns: &Ns,
    desired: &Desired,
    observed: &Observed,

    mark: &str,
    drifts: &mut Vec<Drift>,
) {
    let mut add = |row: Row| {
        let change = Change::removal(row.clone());
        drifts.push((format!("{row} was not wanted"), change));
    };
    let own_netns = matches!(ns, Ns::Named(_));
    let keeps_keys = LazyCell::new(|| awaits_keys(ns, desired));
    for (key, found) in &observed.entries {
        if matches!(key.item, Item::EspKey(..) | Item::EspPolicy(..)) {
            if desired.row(key).is_none() && !*keeps_keys {
                add(found.row.clone());
            }
            continue;
        }
        let link = entry::link_of(&found.row).and_then(|name| observed.links.get(name));
        // The kernel reports no link for these.
        let without_link = matches!(
            found.row,
            Row::NexthopGroup(_)
                | Row::MultipathRoute { .. }
                | Row::FwmarkRule { .. }
                | Row::Unreachable { .. }
        );
        if link.is_none() && !without_link {
            continue;
        }
        // In the host's namespace our protocol number is not enough: another daemon may use the same one.
        let ours = link.is_some_and(|link| owns_entries_of(ns, link, mark))
            || (own_netns && (without_link || matches!(key.item, Item::Route(..))));
        let permanent = found.permanent || !matches!(key.item, Item::Neighbour(..) | Item::Fdb(..));
        if ours && found.ours && permanent && desired.row(key).is_none() {
            add(found.row.clone());
        }
    }
    for link in observed.links.values().filter(|link| link.is_ours(mark)) {
        let key = Key {
            ns: ns.clone(),
            item: Item::Link(link.name.clone()),
        };
        let is_peer = desired.link_of_peer(ns, &link.name).is_some();
        if desired.get(&key).is_none() && !is_peer {
            add(link_row(ns, link));
        }
    }
}

/// Adds routes to these networks that have our protocol number but that nobody has declared, whatever link they are on.
pub fn add_undeclared_routes(
    desired: &Desired,
    observed: &Observed,
    networks: &[IpNet],
    drifts: &mut Vec<Drift>,
) {
    for (key, found) in &observed.entries {
        let (Item::Route(dst, _) | Item::Unreachable(dst)) = &key.item else {
            continue;
        };
        let ours = found.ours && networks.iter().any(|network| network.contains(dst));
        let known = desired.get(key).is_some() || drifts.iter().any(|(_, c)| c.key == *key);
        if ours && !known {
            let row = found.row.clone();
            drifts.push((format!("{row} was not wanted"), Change::removal(row)));
        }
    }
}

/// Describes an existing link as a row, as far as possible. Other links that it refers to are given by index.
fn link_row(ns: &Ns, seen: &ObservedLink) -> Row {
    // The other link may be in another namespace, so its name is unknown.
    let other = format!("@if{}", seen.other);
    let kind = match seen.kind.as_str() {
        "bridge" => LinkKind::Bridge,
        "tun" => LinkKind::Tun,
        "xfrm" => LinkKind::Xfrm { outside: Ns::Host },
        "vlan" => LinkKind::Vlan {
            parent: other,
            id: seen.vlan,
        },
        "macvlan" => LinkKind::Macvlan {
            parent: Parent {
                ns: ns.clone(),
                name: other,
            },
            mode: MacvlanMode::ALL
                .into_iter()
                .find(|m| m.number() == seen.mode)
                .unwrap_or(MacvlanMode::Bridge),
        },
        "ipvlan" => LinkKind::Ipvlan {
            parent: Parent {
                ns: ns.clone(),
                name: other,
            },
            mode: IpvlanMode::ALL
                .into_iter()
                .find(|m| u32::from(m.number()) == seen.mode)
                .unwrap_or(IpvlanMode::L2),
            flag: IpvlanFlag::ALL
                .into_iter()
                .find(|f| f.number() == seen.flags)
                .unwrap_or(IpvlanFlag::Bridge),
        },
        "ipip" => LinkKind::Ipip {
            local: match seen.local {
                Some(IpAddr::V4(local)) => local,
                _ => Ipv4Addr::UNSPECIFIED,
            },
        },
        "wireguard" => LinkKind::WireGuard,
        "vxlan" => LinkKind::Vxlan {
            vni: seen.vxlan.vni,
            port: seen.vxlan.port,
            local: seen.vxlan.local,
            mode: seen.vxlan.mode(),
            socket_ns: Ns::Host,
        },
        _ => LinkKind::Veth {
            peer: VethPeer {
                ns: ns.clone(),
                name: other,
                mac: None,
            },
        },
    };
    Row::Link(Link {
        ns: ns.clone(),
        name: seen.name.clone(),
        kind,
        mac: seen.mac,
        mtu: Some(seen.mtu),
        master: (seen.master != 0).then(|| format!("@if{}", seen.master)),
        port: seen.port,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::IpAddr;

    use proptest::prelude::*;

    use super::*;
    use crate::row::{BridgePort, Mac, Route};
    use crate::rtnetlink::ObservedEntry;
    use crate::rtnetlink::link::ObservedVxlan;

    const MARK: &str = "pontoon";

    fn ns() -> Ns {
        Ns::Named("n".into())
    }

    /// Entries with few different keys and values, so that desired and existing ones often have the same key.
    fn entry_row() -> impl Strategy<Value = Row> {
        (0..4u8, 1..4u8, 1..3u8).prop_map(|(kind, key, value)| {
            let (ns, link) = (ns(), "vxlan0".to_owned());
            let mac = |n| Mac([2, 0, 0, 0, 0, n]);
            let ip = |n: u8| IpAddr::from([10, 0, 0, n]);
            match kind {
                0 => Row::Neighbour {
                    ns,
                    link,
                    ip: ip(key),
                    mac: mac(value),
                },
                1 => Row::Fdb {
                    ns,
                    link,
                    mac: mac(key),
                    dst: ip(value),
                },
                2 => Row::Address {
                    ns,
                    link,
                    address: IpNet::new(ip(key), 24 + value).unwrap(),
                },
                _ => Row::Route(Route {
                    ns,
                    dst: IpNet::new([10, key, 0, 0].into(), 16).unwrap(),
                    via: Some(ip(value)),
                    link,
                    table: None,
                    onlink: false,
                }),
            }
        })
    }

    /// Existing entries, with or without our protocol number, permanent or learned.
    fn existing_entry() -> impl Strategy<Value = ObservedEntry> {
        (entry_row(), any::<bool>(), any::<bool>()).prop_map(|(row, ours, permanent)| {
            ObservedEntry {
                ours: ours || matches!(row, Row::Fdb { .. }),
                permanent: permanent || !matches!(row, Row::Fdb { .. } | Row::Neighbour { .. }),
                row,
            }
        })
    }

    fn observed(entries: Vec<ObservedEntry>) -> Observed {
        let link = ObservedLink {
            index: 2,
            name: "vxlan0".into(),
            kind: "vxlan".into(),
            alias: MARK.into(),
            up: true,
            vxlan: ObservedVxlan {
                proxy: true,
                ..ObservedVxlan::default()
            },
            ..ObservedLink::default()
        };
        Observed {
            as_desired: Default::default(),
            links: [(link.name.clone(), link)].into(),
            entries: entries.into_iter().map(|e| (e.row.key(), e)).collect(),
            sysctls: BTreeMap::new(),
        }
    }

    fn apply(seen: &mut Observed, changes: &[Drift]) {
        for (_, change) in changes {
            match &change.new {
                Some(row) => {
                    let entry = ObservedEntry {
                        row: row.clone(),
                        ours: true,
                        permanent: true,
                    };
                    seen.entries.insert(change.key.clone(), entry);
                }
                None => drop(seen.entries.remove(&change.key)),
            }
        }
    }

    proptest! {
        #[test]
        fn applying_the_differences_leaves_none_and_keeps_what_others_added(
            wanted in proptest::collection::vec(entry_row(), 0..12),
            existing in proptest::collection::vec(existing_entry(), 0..12),
            remove_undeclared in any::<bool>(),
        ) {
            let mut desired = Desired::default();
            desired.set(vec![
                ("link".into(), vec![Row::Link(vxlan())]),
                ("all".into(), wanted),
            ]);
            let mut seen = observed(existing);
            let before = seen.clone();
            let drifts = diff(&ns(), &desired, &seen, MARK, remove_undeclared);
            apply(&mut seen, &drifts);
            prop_assert_eq!(diff(&ns(), &desired, &seen, MARK, remove_undeclared), vec![]);
            let ns = ns();
            let rows = desired.in_ns(&ns).map(|(_, row)| row.clone());
            for row in rows.chain(desired.peer_entries_in(&ns)) {
                let is_entry = entry::link_of(&row).is_some();
                prop_assert!(!is_entry || entry::matches(&row, &seen.entries[&row.key()].row));
            }
            for (key, entry) in &before.entries {
                let kept = seen.entries.contains_key(key);
                // Entries of others and learned entries are never removed.
                prop_assert!(kept || (remove_undeclared && entry.ours && entry.permanent));
            }
        }
    }

    fn vxlan() -> Link {
        Link {
            ns: ns(),
            name: "vxlan0".into(),
            kind: LinkKind::Vxlan {
                vni: 0,
                port: 0,
                local: None,
                socket_ns: Ns::Host,
                mode: crate::VxlanMode::Bridged,
            },
            mac: None,
            mtu: None,
            master: None,
            port: BridgePort::default(),
        }
    }

    #[test]
    fn links_of_others_are_kept() {
        let mut seen = observed(Vec::new());
        let found = |seen: &Observed| {
            let drifts = diff(&ns(), &Desired::default(), seen, MARK, true);
            drifts
                .into_iter()
                .map(|(words, _)| words)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            found(&seen),
            [
                "link vxlan0 type vxlan id 0 dstport 0 socket netns host mtu 0 netns n was not wanted"
            ]
        );
        seen.links.values_mut().for_each(|link| link.alias.clear());
        assert_eq!(found(&seen), [""; 0]);
    }
}
