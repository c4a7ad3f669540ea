//! Creates and removes entries (addresses, routes, neighbours …), with one batch of messages per namespace.

use std::collections::{BTreeMap, BTreeSet};

use rustix::io::Errno;

use ipnet::Ipv6Net;

use super::batch::Batch;
use crate::desired::Change;
use crate::error::Error;
use crate::row::key::Item;
use crate::row::{LinkKind, Ns, Route, Row};
use crate::rtnetlink::entry::{self, Verb};
use crate::rtnetlink::route;

/// Whether the kernel refused a deletion because there was nothing to delete.
fn is_missing(errno: Errno) -> bool {
    matches!(
        errno,
        Errno::NOENT | Errno::NODEV | Errno::SRCH | Errno::ADDRNOTAVAIL | Errno::NXIO
    )
}

impl Batch<'_> {
    /// `removed_namespaces` will be removed as a whole, so nothing has to be removed from them.
    pub(super) fn remove_entries(
        &mut self,
        removed: &[Change],
        removed_namespaces: &BTreeSet<Ns>,
    ) -> Result<(), Error> {
        // The kernel removes entries with their link. A bridge or VLAN link may be somebody else's, and then it stays.
        let mut removed_links: BTreeSet<(&Ns, &str)> = BTreeSet::new();
        for change in removed {
            if let Some(Row::Link(link)) = &change.old
                && !matches!(link.kind, LinkKind::Bridge | LinkKind::Vlan { .. })
            {
                removed_links.insert((&link.ns, &link.name));
                if let LinkKind::Veth { peer } = &link.kind {
                    removed_links.insert((&peer.ns, &peer.name));
                }
            }
        }
        let mut by_ns: BTreeMap<&Ns, Vec<(&Change, &Row, &str)>> = BTreeMap::new();
        for change in removed {
            let Some(row) = &change.old else { continue };
            let ns = &change.key.ns;
            match (&change.key.item, entry::link_of(row)) {
                (_, Some(link))
                    if !removed_namespaces.contains(ns) && !removed_links.contains(&(ns, link)) =>
                {
                    by_ns.entry(ns).or_default().push((change, row, link));
                }
                // There is nothing to do in the kernel, but the row counts as removed.
                (Item::Sysctl(_), _) | (_, Some(_)) => self.outcome.done.push(change.clone()),
                _ => {}
            }
        }
        for (ns, mut entries) in by_ns {
            // Remove routes first and addresses last.
            entries.reverse();
            let indices = match self.indices(ns, entries.iter().map(|(_, _, link)| *link)) {
                Ok(indices) => indices,
                Err(error) => {
                    self.note(error)?;
                    continue;
                }
            };
            // The kernel does not report the link of a nexthop group, and removing a group does not need it.
            entries.retain(|(_, _, link)| link.is_empty() || indices.contains_key(link));
            let messages = entries
                .iter()
                .filter_map(|(_, row, link)| {
                    let index = indices.get(link).copied().unwrap_or_default();
                    entry::message(row, index, Verb::Delete)
                })
                .collect();
            let answers = self.kernel.namespaces.get(ns)?.rtnetlink.batch(messages);
            for (answer, (change, row, _)) in answers.into_iter().zip(entries) {
                match answer {
                    Err(nack) if !is_missing(nack.errno) => {
                        self.note(Error::refused("remove", row, &nack))?;
                    }
                    _ => self.outcome.done.push(change.clone()),
                }
            }
        }
        Ok(())
    }

    pub(super) fn create_entries(&mut self, wanted: &[Change]) -> Result<(), Error> {
        let mut by_ns: BTreeMap<&Ns, Vec<(&Change, &Row, &str)>> = BTreeMap::new();
        for change in wanted {
            if let Some(row) = &change.new
                && let Some(link) = entry::link_of(row)
            {
                let entries = by_ns.entry(&change.key.ns).or_default();
                entries.push((change, row, link));
            }
        }
        for (ns, mut entries) in by_ns {
            // Routes need the addresses in whose subnets their gateways are. Among routes, long prefixes come first, so that
            // the gateway of a default route can be reached when that is added.
            entries.sort_by_key(|(change, _, _)| match &change.key.item {
                Item::Nexthop(_) => (1, 0),
                Item::NexthopGroup(_) => (2, 0),
                Item::Route(dst, _) => (3, u8::MAX - dst.prefix_len()),
                _ => (0, 0),
            });
            if let Err(error) = self.create_entries_in(ns, &entries) {
                self.note(error)?;
            }
        }
        Ok(())
    }

    fn create_entries_in(
        &mut self,
        ns: &Ns,
        entries: &[(&Change, &Row, &str)],
    ) -> Result<(), Error> {
        let indices = self.indices(ns, entries.iter().map(|(_, _, link)| *link))?;
        let mut requested = Vec::new();
        let mut messages = Vec::new();
        for (change, row, link) in entries {
            let mut networks = self.kernel.own_routes_to.iter();
            let is_own =
                matches!(row, Row::Route(route) if networks.any(|n| n.contains(&route.dst)));
            let verb = if change.old.is_some() || is_own {
                Verb::Replace
            } else {
                Verb::Add
            };
            // For IPv6, replacing the address brings its route back.
            if let (Row::Address { address, .. }, Verb::Replace) = (row, verb)
                && address.addr().is_ipv4()
                && let Some(index) = indices.get(link)
            {
                for route in route::AddressRoute::of(*address, *index) {
                    messages.push(route.restore(address.addr()));
                    requested.push((*change, *row, *link));
                }
                continue;
            }
            let message = indices
                .get(link)
                .and_then(|index| entry::message(row, *index, verb));
            match message {
                Some(message) => {
                    messages.push(message);
                    requested.push((*change, *row, *link));
                }
                None => self.note(Error::refused("add", row, &Errno::NODEV.into()))?,
            }
        }
        let answers = self.kernel.namespaces.get(ns)?.rtnetlink.batch(messages);
        let (mut existing, mut first_error) = (Vec::new(), None);
        for (answer, (change, row, link)) in answers.into_iter().zip(requested) {
            match answer {
                Ok(_) => self.outcome.done.push(change.clone()),
                Err(nack) if nack.errno == Errno::EXIST => existing.push((row, link)),
                Err(nack) => {
                    let error = Error::refused("add", row, &nack);
                    // The kernel processed the rest of the batch after this error, so keep recording what was done.
                    first_error = first_error.or(Some(error));
                }
            }
        }
        if let Some(error) = first_error {
            self.note(error)?;
        }
        self.adopt_entries(ns, &existing, &indices)
    }

    /// Handles entries that exist already: keeps or replaces them, but never replaces a route of somebody else.
    fn adopt_entries(
        &mut self,
        ns: &Ns,
        existing: &[(&Row, &str)],
        indices: &BTreeMap<&str, u32>,
    ) -> Result<(), Error> {
        let names: BTreeMap<u32, String> = indices
            .iter()
            .map(|(name, index)| (*index, (*name).to_owned()))
            .collect();
        let mut dumped_families = BTreeSet::new();
        let mut routes = BTreeMap::new();
        let mut has_only_advertised_defaults = false;
        let mut replace = Vec::new();
        let mut messages = Vec::new();
        for (row, link) in existing {
            let Some(index) = indices.get(link) else {
                continue;
            };
            match row {
                // They have no contents beside their key, so the existing one is equal.
                Row::Address { .. } | Row::FwmarkRule { .. } | Row::Unreachable { .. } => continue,
                Row::Route(Route { dst, .. }) | Row::MultipathRoute { dst, .. } => {
                    if dumped_families.insert(dst.addr().is_ipv6()) {
                        let namespace = self.kernel.namespaces.get(ns)?;
                        let replies = namespace
                            .rtnetlink
                            .dump(route::dump_family(dst))
                            .map_err(|nack| Error::refused("look up", row, &nack))?;
                        if dst.addr().is_ipv6() {
                            let defaults = replies
                                .iter()
                                .filter_map(|(_, body)| route::is_default_advertised(body));
                            has_only_advertised_defaults = defaults.min() == Some(true);
                        }
                        for (kind, body) in replies {
                            if let Some(seen) = entry::parse(kind, &body, ns, &names) {
                                routes.entry(seen.row.key()).or_insert(seen);
                            }
                        }
                    }
                    match routes.get(&row.key()) {
                        Some(seen) if entry::matches(row, &seen.row) => continue,
                        _ if self.desired.is_self_managed(ns) => continue,
                        Some(seen) if seen.ours => {}
                        _ if let Row::Route(route) = row
                            && has_only_advertised_defaults
                            && route.dst == Ipv6Net::default().into()
                            && route.table.is_none() =>
                        {
                            messages.push(route::add_preferred(route, *index));
                            replace.push(*row);
                            continue;
                        }
                        _ => {
                            let error = Error::new(
                                format!("cannot add {row}"),
                                "another program has added a route to that destination: remove it first",
                            );
                            self.note(error)?;
                            continue;
                        }
                    }
                }
                _ => {}
            }
            messages.extend(entry::message(row, *index, Verb::Replace));
            replace.push(*row);
        }
        let answers = self.kernel.namespaces.get(ns)?.rtnetlink.batch(messages);
        for (answer, row) in answers.into_iter().zip(replace) {
            if let Err(nack) = answer {
                self.note(Error::refused("replace", row, &nack))?;
            }
        }
        Ok(())
    }

    /// Looks up the indices of links. Missing links are left out.
    fn indices<'n>(
        &mut self,
        ns: &Ns,
        names: impl Iterator<Item = &'n str>,
    ) -> Result<BTreeMap<&'n str, u32>, Error> {
        let names: BTreeSet<&str> = names.collect();
        let names: Vec<&str> = names.into_iter().collect();
        let seen = self.kernel.links(ns, &names)?;
        Ok(names
            .into_iter()
            .zip(seen)
            .filter_map(|(name, seen)| Some((name, seen?.index)))
            .collect())
    }
}
