//! The names on a network, by endpoint. Copies share what they have in common, so a change costs the same in any network.

use std::net::IpAddr;
use std::sync::Arc;

use dns::Listing;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use peers::NameRecord;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Zone {
    /// The network's name.
    pub network: String,
    endpoints: OrdMap<Arc<str>, Named>,
}

#[derive(Clone, Debug)]
pub(crate) struct Named {
    pub record: Arc<NameRecord>,
    /// For IPv4 and IPv6: whether the service's names resolve to its own address, and not to the task's.
    pub to_service: [bool; 2],
}

/// Most comparisons are of a record with itself.
impl PartialEq for Named {
    fn eq(&self, other: &Self) -> bool {
        let is_same = Arc::ptr_eq(&self.record, &other.record) || self.record == other.record;
        is_same && self.to_service == other.to_service
    }
}

impl Zone {
    pub(crate) fn set(&mut self, endpoint: Arc<str>, named: Option<Named>) {
        if self.endpoints.get(&endpoint) != named.as_ref() {
            match named {
                Some(named) => self.endpoints.insert(endpoint, named),
                None => self.endpoints.remove(&endpoint),
            };
        }
    }

    /// Whether an endpoint or a service has this name, which is in lower case.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        let fallback = dns::fallback_name(name);
        self.names()
            .any(|(other, _)| other == name || other == fallback)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = (String, IpAddr)> {
        let listings = self.endpoints.values().map(Named::listing);
        listings.flat_map(|listing| listing.names)
    }

    /// Returns what has to be removed from a former zone, and what has to be added.
    pub fn changes_since(&self, former: &Self) -> (Vec<Listing>, Vec<Listing>) {
        let (mut removed, mut added) = (Vec::new(), Vec::new());
        for difference in former.endpoints.diff(&self.endpoints) {
            let (old, new) = match difference {
                DiffItem::Add(_, new) => (None, Some(new)),
                DiffItem::Update { old, new } => (Some(old.1), Some(new.1)),
                DiffItem::Remove(_, old) => (Some(old), None),
            };
            removed.extend(old.map(Named::listing));
            added.extend(new.map(Named::listing));
        }
        (removed, added)
    }
}

impl Named {
    fn listing(&self) -> Listing {
        let (record, service) = (&self.record, &self.record.service);
        let names = std::iter::once(&record.name).chain(&record.task_aliases);
        let mut own: Vec<String> = names.map(|n| n.to_lowercase()).collect();
        let mut shared = Vec::new();
        if !service.name.is_empty() {
            let names = std::iter::once(&service.name).chain(&service.aliases);
            shared.extend(names.map(|n| n.to_lowercase()).filter(|n| !n.is_empty()));
            own.extend(shared.iter().map(|name| format!("tasks.{name}")));
            let stack = policy::stack_by_aliases(&service.name, &service.aliases);
            if !stack.is_empty() {
                for alias in &service.aliases {
                    shared.push(dns::project_name(stack, alias));
                    own.push(dns::project_name(stack, &format!("tasks.{alias}")));
                }
            }
        }
        let mut listing = Listing::default();
        let mut add = |names: &[String], address: IpAddr| {
            let names = names.iter().filter(|name| !name.is_empty());
            listing
                .names
                .extend(names.map(|name| (name.clone(), address)));
        };
        for address in record.addresses() {
            let to_service = self.to_service[usize::from(address.is_ipv6())];
            add(&own, address);
            add(
                &shared,
                service
                    .virtual_ip_like(address)
                    .filter(|_| to_service)
                    .unwrap_or(address),
            );
        }
        listing.pointers = record
            .addresses()
            .map(|a| (a, record.name.clone()))
            .collect();
        listing
    }
}
