//! Reads what a network namespace contains: links, entries and sysctls.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{BuildHasher as _, RandomState};

use crate::desired::Desired;
use crate::error::Error;
use crate::kernel::Kernel;
use crate::netlink::{Nack, Protocol};
use crate::row::key::Key;
use crate::row::{Ns, Row};
use crate::rtnetlink::link::{self, ObservedLink};
use crate::rtnetlink::route::AddressRoute;
use crate::rtnetlink::{ObservedEntry, address, entry, neighbour, nexthop, route, rule};
use crate::{sysctl, wireguard, xfrm};

/// The contents of a namespace.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    pub links: BTreeMap<String, ObservedLink>,
    /// Without those that are [`Self::is_as_desired`].
    pub entries: BTreeMap<Key, ObservedEntry>,
    /// Hashes of their keys, because there may be hundreds of thousands.
    pub as_desired: HashSet<u64, RandomState>,
    pub sysctls: BTreeMap<Key, Option<String>>,
}

impl Observed {
    /// Whether the entry was found as it is declared.
    pub fn is_as_desired(&self, key: &Key) -> bool {
        self.as_desired
            .contains(&self.as_desired.hasher().hash_one(key))
    }

    pub fn add(&mut self, entry: ObservedEntry, desired: &Desired) {
        let key = entry.row.key();
        match desired.row(&key) {
            Some(row) if entry.permanent && entry::matches(&row, &entry.row) => {
                self.as_desired
                    .insert(self.as_desired.hasher().hash_one(key));
            }
            _ => drop(self.entries.insert(key, entry)),
        }
    }
}

impl Kernel {
    /// Reads a namespace. Leaves out the kinds of entries that nobody has declared there, unless `all_kinds` is set.
    pub fn observe(
        &mut self,
        ns: &Ns,
        desired: &Desired,
        all_kinds: bool,
    ) -> Result<Observed, Error> {
        let failed = |nack: Nack| Error::new(format!("cannot read netns {ns}"), nack.errno);
        let (mut addresses, mut routes, mut nexthops, mut rules) =
            (all_kinds, all_kinds, all_kinds, all_kinds);
        let mut neighbours = false;
        let mut has_esp = all_kinds && *ns == Ns::Host;
        let (mut sysctls, mut localnets) = (Vec::new(), Vec::new());
        for (key, row) in desired.in_ns(ns) {
            match row {
                Row::Address { .. } => addresses = true,
                Row::Route(_)
                | Row::MultipathRoute { .. }
                | Row::LocalRoute { .. }
                | Row::Unreachable { .. } => routes = true,
                Row::NexthopGroup(_) => nexthops = true,
                Row::FwmarkRule { .. } => rules = true,
                Row::EspKey(_) | Row::EspPolicy(_) => has_esp = true,
                Row::RouteLocalnet { link, .. } => localnets.push((row, link)),
                Row::Sysctl { key: name, .. } => sysctls.push((key.clone(), name.as_str())),
                _ => {}
            }
        }
        for row in desired.peer_entries_in(ns) {
            neighbours |= matches!(row, Row::Neighbour { .. });
            nexthops |= matches!(row, Row::Nexthop(_));
        }
        let mut observed = Observed::default();
        let namespace = self.namespaces.get(ns)?;
        let mut names = BTreeMap::new();
        let mut vxlans = Vec::new();
        let mut wireguards = Vec::new();
        let links = namespace.rtnetlink.dump(link::dump()).map_err(failed)?;
        for link in links.iter().filter_map(|(_, body)| link::parse(body)) {
            names.insert(link.index, link.name.clone());
            if link.kind == "vxlan" && owns_entries_of(ns, &link, &self.mark) {
                vxlans.push(link.index);
            }
            if link.kind == "wireguard" && link.is_ours(&self.mark) {
                wireguards.push(link.name.clone());
            }
            observed.links.insert(link.name.clone(), link);
        }
        // The kernel walks the neighbours of all namespaces for this dump. Those of a container go with its links.
        neighbours |= all_kinds && (*ns == Ns::Host || !vxlans.is_empty());
        let mut address_routes = BTreeSet::new();
        if addresses {
            let replies = namespace
                .rtnetlink
                .dump(AddressRoute::dump())
                .map_err(failed)?;
            address_routes.extend(
                replies
                    .iter()
                    .filter_map(|(_, body)| AddressRoute::parse(body)),
            );
        }
        let mut dumps = Vec::new();
        dumps.extend(addresses.then(address::dump));
        dumps.extend(routes.then(route::dump));
        dumps.extend(nexthops.then(nexthop::dump));
        dumps.extend(neighbours.then(neighbour::dump));
        dumps.extend(rules.then(rule::dump));
        dumps.extend(vxlans.into_iter().map(neighbour::dump_forwarding));
        for dump in dumps {
            for (kind, body) in namespace.rtnetlink.dump(dump).map_err(failed)? {
                let Some(mut entry) = entry::parse(kind, &body, ns, &names) else {
                    continue;
                };
                // An address that has lost a route counts as different, and is replaced.
                if let Row::Address { link, address, .. } = &entry.row
                    && let Some(link) = observed.links.get(link)
                    && (*ns != Ns::Host || entry.ours || link.is_ours(&self.mark))
                    && link.up
                    && link.master == 0
                    && link.name != "lo"
                {
                    entry.permanent = AddressRoute::of(*address, link.index)
                        .all(|route| address_routes.contains(&route));
                }
                observed.add(entry, desired);
            }
        }
        let mut others = Vec::new();
        for link in wireguards {
            let mut socket = namespace
                .socket(Protocol::Generic)
                .map_err(|e| Error::new(format!("cannot read netns {ns}"), e))?;
            others.extend(wireguard::read(&mut socket, ns, &link).map_err(failed)?);
        }
        // It fails if the kernel has no IPsec.
        if has_esp && let Ok(mut socket) = namespace.socket(Protocol::Xfrm) {
            let number = link::creation_group(&self.mark);
            others.extend(xfrm::read(&mut socket, ns, number).map_err(failed)?);
        }
        if !sysctls.is_empty() {
            let names: Vec<&str> = sysctls.iter().map(|(_, name)| *name).collect();
            let values = sysctl::read_all(namespace, &names)
                .map_err(|e| Error::new(format!("cannot enter netns {ns}"), e))?;
            let keys = sysctls.into_iter().map(|(key, _)| key);
            observed.sysctls = keys.zip(values).collect();
        }
        for (row, link) in localnets {
            if let Some(found) = observed.links.get(link)
                && self.routes_localnet(ns, link, found.index)?
            {
                others.push(row.clone());
            }
        }
        for row in others {
            let entry = ObservedEntry {
                row,
                ours: true,
                permanent: true,
            };
            observed.entries.insert(entry.row.key(), entry);
        }
        self.link_names.insert(ns.clone(), names);
        Ok(observed)
    }
}

/// Whether we may remove the entries on a link: it is ours, or a VXLAN device in a namespace of ours.
pub fn owns_entries_of(ns: &Ns, link: &ObservedLink, mark: &str) -> bool {
    link.is_ours(mark) || (matches!(ns, Ns::Named(_)) && link.kind == "vxlan")
}
