//! Notifications from the kernel: decides which namespaces to compare with the desired rows, and when.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::{Dirty, Reconciler};
use crate::desired::Desired;
use crate::host_firewall::Keeper;
use crate::kernel::Kernel;
use crate::netlink::wire;
use crate::nftables::{inspection, read};
use crate::outside_routes;
use crate::row::key::{Item, Key, NftItem};
use crate::row::nft::Table;
use crate::row::{Ns, Route, Row};
use crate::rtnetlink::{address, entry, link, route};

/// How long to wait for more changes before repairing. They come in bursts.
const DEBOUNCE: Duration = Duration::from_millis(20);
/// The time between two repairs in one namespace. It limits the CPU time if another program keeps undoing our repairs.
const REPAIR_INTERVAL: Duration = Duration::from_millis(200);

impl Reconciler {
    /// Reads all notifications and marks namespaces as dirty. A notification is only a hint: the state is read again before
    /// anything is repaired.
    pub(super) fn read_notifications(&mut self, most: usize) {
        let Reconciler {
            kernel,
            desired,
            rtnetlink_monitor,
            nftables_monitor,
            dirty,
            host_firewall,
            host_filters,
            foreign_tables_changed,
            outside_routes_changed,
            ..
        } = self;
        let (mut routes_changed, mut differing) = (false, BTreeSet::new());
        let rtnetlink = rtnetlink_monitor.drain(most, |(id, datagram)| {
            let Some(ns) = kernel.namespaces.by_id(id) else {
                return;
            };
            for raw in wire::messages(datagram) {
                routes_changed |= ns == Ns::Host && may_change_routes(&raw);
                if outside_routes::may_change(&raw) && desired.is_self_managed(&ns) {
                    outside_routes_changed.notify_one();
                }
                mark_dirty(kernel, desired, &ns, raw, dirty, &mut differing);
            }
        });
        for key in differing {
            dirty.entry(key.ns).or_default().rtnetlink = true;
        }
        let mut firewall_changed = false;
        let nftables = nftables_monitor.drain(most, |(id, datagram)| {
            let Some(ns) = kernel.namespaces.by_id(id) else {
                return;
            };
            for raw in wire::messages(datagram) {
                let own_change = kernel
                    .namespaces
                    .opened(&ns)
                    .is_some_and(|namespace| namespace.is_own_netfilter_port(raw.port));
                firewall_changed |=
                    ns == Ns::Host && !own_change && inspection::is_affected_by(raw.kind, raw.body);
                let table = read::notification(raw.kind, raw.body, &ns).filter(|_| !own_change);
                if ns == Ns::Host && table.is_some() {
                    *host_filters = None;
                    foreign_tables_changed.send_replace(());
                }
                if let (Ns::Host, Some(table), Some(keeper)) = (&ns, &table, &*host_firewall) {
                    keeper.notice(table);
                }
                let wanted = |t: &Table| desired.get(&Key::nft(t, NftItem::Table)).is_some();
                if table.is_some_and(|t| wanted(&t)) {
                    dirty.entry(ns.clone()).or_default().nftables = true;
                }
            }
        });
        if firewall_changed || nftables.is_err() {
            kernel.follow_firewall(desired);
        }
        if routes_changed || rtnetlink.is_err() {
            self.host_routes_changed.send_replace(());
        }
        if rtnetlink.is_err() || nftables.is_err() {
            tracing::debug!("kernel notifications were lost: comparing all namespaces");
            self.host_firewall.iter().for_each(Keeper::look_soon);
            self.host_filters = None;
            self.outside_routes_changed.notify_one();
            for ns in self.desired.namespaces() {
                self.dirty.insert(ns, Dirty::all_declared());
            }
        }
        if !self.dirty.is_empty() && self.dirty_since.is_none() {
            self.dirty_since = Some(Instant::now());
        }
    }

    /// When to call [`Self::heal_dirty`] next.
    pub(super) fn heal_due(&self) -> Option<Instant> {
        let since = self.dirty_since?;
        let earliest = |ns: &Ns| {
            let last = self.healed_at.get(ns);
            last.map_or(since, |last| *last + REPAIR_INTERVAL)
        };
        let due = self.dirty.keys().map(earliest).min()?;
        Some(due.max(since + DEBOUNCE).max(self.paused_until))
    }

    /// Repairs the dirty namespaces, except those that were repaired just before.
    pub(super) fn heal_dirty(&mut self, now: Instant) {
        self.healed_at
            .retain(|_, at| now.duration_since(*at) < REPAIR_INTERVAL);
        let ready: Vec<Ns> = self
            .dirty
            .keys()
            .filter(|ns| !self.healed_at.contains_key(ns))
            .cloned()
            .collect();
        for ns in ready {
            // The namespace may have been removed with its container in the meantime.
            let wanted = ns == Ns::Host || self.desired.has_netns(&ns);
            if let Some(dirty) = self.dirty.remove(&ns)
                && wanted
                && !self.heal(&ns, dirty).is_empty()
            {
                self.healed_at.insert(ns, Instant::now());
            }
        }
        self.dirty_since = (!self.dirty.is_empty()).then_some(now);
    }
}

/// Whether a notification may change the answer of `host_routes`. The kernel does not report the
/// IPv4 routes that it removes with an address or a link.
fn may_change_routes(raw: &wire::Raw<'_>) -> bool {
    match raw.kind {
        route::RTM_NEWROUTE | route::RTM_DELROUTE => route::is_plain(raw.body),
        address::RTM_DELADDR => raw.body.first().map(|&f| f.into()) == Some(libc::AF_INET),
        _ => false,
    }
}

/// Whether a new route leads to the gateway of a desired one, as when a link is up again.
fn reaches_a_gateway(desired: &Desired, ns: &Ns, raw: &wire::Raw<'_>) -> bool {
    if raw.kind != route::RTM_NEWROUTE || !route::is_direct(raw.body) {
        return false;
    }
    route::destination(raw.body).is_some_and(|subnet| {
        desired.in_ns(ns).any(|(_, row)| {
            matches!(row, Row::Route(Route { via: Some(via), onlink: false, .. }) if subnet.contains(via))
        })
    })
}

/// Marks a namespace as dirty if a notification shows that a desired object differs or may differ.
///
/// A changed entry goes to `differing` instead, until a later notification shows it as desired: one batch of ours may change it in
/// several steps.
fn mark_dirty(
    kernel: &mut Kernel,
    desired: &Desired,
    ns: &Ns,
    raw: wire::Raw<'_>,
    dirty: &mut BTreeMap<Ns, Dirty>,
    differing: &mut BTreeSet<Key>,
) {
    if matches!(raw.kind, link::RTM_NEWLINK | link::RTM_DELLINK) {
        let Some(seen) = link::parse(raw.body) else {
            return;
        };
        let names = kernel.link_names.entry(ns.clone()).or_default();
        // If the link was renamed, both its old and its new name matter.
        let old_name = match raw.kind {
            link::RTM_DELLINK => names.remove(&seen.index),
            _ => names.get(&seen.index).cloned(),
        };
        // If this is the parent of other links and was created again, the kernel removed them with the old one.
        if raw.kind == link::RTM_NEWLINK && old_name.is_none() {
            for child in desired.children_of(ns, &seen.name) {
                if let Item::Link(name) = &child.item {
                    let dirty = dirty.entry(child.ns.clone()).or_default();
                    dirty.links.insert(name.clone());
                }
            }
        }
        for name in [Some(seen.name), old_name].into_iter().flatten() {
            let key = Key {
                ns: ns.clone(),
                item: Item::Link(name.clone()),
            };
            if desired.get(&key).is_some() || desired.link_of_peer(ns, &name).is_some() {
                dirty.entry(ns.clone()).or_default().links.insert(name);
            }
        }
        return;
    }
    // Routes go with an IPv4 address, also with another program's, and the kernel does not report them.
    if raw.kind == address::RTM_DELADDR && may_change_routes(&raw) {
        dirty.entry(ns.clone()).or_default().rtnetlink = true;
    }
    if raw.kind == route::RTM_DELROUTE
        && route::AddressRoute::parse(raw.body).is_some_and(|route| !route.is_automatic())
    {
        dirty.entry(ns.clone()).or_default().rtnetlink = true;
    }
    // Only a program that owns routes has them on links whose changes no row follows.
    if !kernel.own_routes_to.is_empty() && reaches_a_gateway(desired, ns, &raw) {
        dirty.entry(ns.clone()).or_default().rtnetlink = true;
    }
    let names = kernel.link_names.get(ns);
    let Some(seen) = names.and_then(|names| entry::parse(raw.kind, raw.body, ns, names)) else {
        return;
    };
    let key = seen.row.key();
    let Some(wanted) = desired.row(&key) else {
        return;
    };
    if entry::is_deletion(raw.kind) {
        dirty.entry(ns.clone()).or_default().rtnetlink = true;
    } else if seen.permanent && entry::matches(&wanted, &seen.row) {
        differing.remove(&key);
    } else {
        differing.insert(key);
    }
}
