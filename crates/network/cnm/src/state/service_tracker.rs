//! Tracks which rows of a network's services are out of date, so that the cost of a change depends only on the services that
//! it affects.
//!
//! ```text
//!   names of a task change ──► mark ──► changes: compares desired rows of the marked keys with those applied last
//!                               ▲                        │
//!                               └── revert ◄─ error ── kernel ── ok ──► commit
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;

use netstate::{OwnerRows, Row};
use peers::ServiceBinding;

use super::ingress_ports::{IngressPorts, PortRange};

/// The most addresses of a network that refuse connections. A node does not learn whether a service without tasks still exists.
const MAX_REFUSING: usize = 256;

/// Something that leads to a service's tasks on one network, with rows of its own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ServiceKey {
    /// The service's own address.
    Address(IpAddr),
    /// All ports that the service with this id publishes through the routing mesh.
    PublishedPorts(String),
    /// Published ports of any service whose tasks expect a PROXY header. It has no rows, but decides whether the proxy runs.
    Proxy,
}

impl ServiceKey {
    /// The owner of the rows.
    pub fn owner(&self, network: &str) -> String {
        match self {
            Self::Address(address) => format!("service/{network}/{address}"),
            Self::PublishedPorts(service) => format!("mesh/{network}/service/{service}"),
            Self::Proxy => format!("mesh/{network}/relay"),
        }
    }

    pub fn all(service: &ServiceBinding) -> impl Iterator<Item = Self> {
        let ports = &service.ingress_ports;
        let published = (!ports.is_empty()).then(|| Self::PublishedPorts(service.id.clone()));
        let proxied = ports.iter().any(|port| port.proxy.is_some());
        let addresses = service.virtual_ips().map(Self::Address);
        addresses
            .chain(published)
            .chain(proxied.then_some(Self::Proxy))
    }
}

/// Keys whose rows may have changed.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct OutOfDate {
    /// All keys of the network, and rows that belong to none.
    pub all: bool,
    pub keys: BTreeSet<ServiceKey>,
}

/// Rows that an owner should have.
#[derive(Debug, Default)]
pub(crate) struct DesiredRows {
    pub rows: Vec<Row>,
    /// The host's ports that the rows lead into the routing mesh.
    pub ports: BTreeSet<PortRange>,
}

impl DesiredRows {
    pub fn new(rows: Vec<Row>) -> Self {
        Self {
            rows,
            ports: BTreeSet::new(),
        }
    }

    /// `None` without rows.
    fn hash(&self) -> Option<u64> {
        let mut hasher = DefaultHasher::new();
        self.rows.hash(&mut hasher);
        (!self.rows.is_empty()).then(|| hasher.finish())
    }
}

/// Rows that the kernel has, by their hash.
#[derive(Debug)]
struct AppliedRows {
    hash: u64,
    ports: BTreeSet<PortRange>,
}

/// Changes of one network that have yet to be [committed](ServiceTracker::commit) or [reverted](ServiceTracker::revert).
pub(crate) struct ServiceChanges {
    owners: BTreeMap<String, (DesiredRows, Option<u64>)>,
    out_of_date: OutOfDate,
}

impl ServiceChanges {
    /// The rows for the kernel; they are returned only once.
    pub fn take_rows(&mut self) -> impl Iterator<Item = OwnerRows> {
        let owners = self.owners.iter_mut();
        owners.map(|(owner, (desired, _))| (owner.clone(), std::mem::take(&mut desired.rows)))
    }
}

#[derive(Debug)]
pub(crate) struct ServiceTracker {
    /// By owner.
    applied: BTreeMap<String, AppliedRows>,
    out_of_date: OutOfDate,
    /// The addresses of services that have lost their last task, the oldest first.
    pub refusing: VecDeque<IpAddr>,
    /// Whether these have changed since they were stored.
    pub is_refusing_unstored: bool,
}

impl Default for ServiceTracker {
    fn default() -> Self {
        Self {
            applied: BTreeMap::new(),
            refusing: VecDeque::new(),
            is_refusing_unstored: false,
            out_of_date: OutOfDate {
                all: true,
                ..OutOfDate::default()
            },
        }
    }
}

impl ServiceTracker {
    pub fn mark(&mut self, keys: impl IntoIterator<Item = ServiceKey>) {
        self.out_of_date.keys.extend(keys);
    }

    pub fn mark_all(&mut self) {
        self.out_of_date.all = true;
    }

    /// Marks those of an endpoint's addresses that refuse connections. Returns whether there are any.
    pub fn mark_refusing(&mut self, addresses: impl Iterator<Item = IpAddr>) -> bool {
        let refusing = Vec::from_iter(addresses.filter(|address| self.refusing.contains(address)));
        self.mark(refusing.iter().copied().map(ServiceKey::Address));
        !refusing.is_empty()
    }

    /// Notes which of the changed keys refuse connections now. Returns the addresses that have to make room for them.
    pub fn set_refusing(&mut self, changed: &OutOfDate, addresses: Vec<IpAddr>) -> Vec<IpAddr> {
        let count = self.refusing.len();
        self.refusing
            .retain(|address| !changed.keys.contains(&ServiceKey::Address(*address)));
        self.is_refusing_unstored |= self.refusing.len() < count || !addresses.is_empty();
        self.refusing.extend(addresses);
        let excess = self.refusing.len().saturating_sub(MAX_REFUSING);
        self.refusing.drain(..excess).collect()
    }

    /// Whether the kernel has rows of this owner.
    pub fn has_rows(&self, owner: &str) -> bool {
        self.applied.contains_key(owner)
    }

    /// Returns the keys whose desired rows have to be computed again, and marks them as up to date.
    pub fn take_out_of_date(&mut self) -> OutOfDate {
        std::mem::take(&mut self.out_of_date)
    }

    /// The same for exactly `count` keys.
    pub fn take_batch(&mut self, count: usize) -> Option<OutOfDate> {
        let OutOfDate { all, keys } = &mut self.out_of_date;
        if *all || keys.len() < count {
            return None;
        }
        let keys = std::iter::from_fn(|| keys.pop_first())
            .take(count)
            .collect();
        Some(OutOfDate { all: false, keys })
    }

    /// Compares desired rows by owner with those that the kernel has.
    pub fn changes(
        &self,
        out_of_date: OutOfDate,
        mut desired: BTreeMap<String, DesiredRows>,
    ) -> ServiceChanges {
        if out_of_date.all {
            for owner in self.applied.keys() {
                desired.entry(owner.clone()).or_default();
            }
        }
        let changed = desired.into_iter().filter_map(|(owner, desired)| {
            let hash = desired.hash();
            let same = self.applied.get(&owner).map(|applied| applied.hash) == hash;
            (!same).then_some((owner, (desired, hash)))
        });
        ServiceChanges {
            owners: changed.collect(),
            out_of_date,
        }
    }

    /// The kernel has the changes now. Returns ports that lead into the ingress and did not before.
    pub fn commit(
        &mut self,
        changes: ServiceChanges,
        ingress: &mut IngressPorts,
    ) -> Vec<PortRange> {
        let mut added = Vec::new();
        for (owner, (DesiredRows { ports, .. }, hash)) in changes.owners {
            let former = self.applied.remove(&owner);
            let former = former.map_or_default(|applied| applied.ports);
            added.extend(ingress.replace(&former, &ports));
            if let Some(hash) = hash {
                self.applied.insert(owner, AppliedRows { hash, ports });
            }
        }
        added
    }

    /// The kernel has refused the changes: the next ones include them again.
    pub fn revert(&mut self, changes: ServiceChanges) {
        self.out_of_date.all |= changes.out_of_date.all;
        self.out_of_date.keys.extend(changes.out_of_date.keys);
    }
}

#[cfg(test)]
mod tests {
    use netstate::Ns;

    use super::*;

    fn address(n: u8) -> ServiceKey {
        ServiceKey::Address([10, 0, 0, n].into())
    }

    /// One row with this text, and one port.
    fn desired(text: &str, port: u16) -> DesiredRows {
        DesiredRows {
            rows: vec![Row::Sysctl {
                ns: Ns::Host,
                key: text.into(),
                value: String::new(),
            }],
            ports: [("tcp".into(), port, port)].into(),
        }
    }

    /// A tracker whose kernel has a row for the keys 1 and 2.
    fn tracker(ingress: &mut IngressPorts) -> ServiceTracker {
        let mut tracker = ServiceTracker::default();
        let out_of_date = tracker.take_out_of_date();
        assert!(out_of_date.all, "a new network");
        let both = [(1, "a"), (2, "b")];
        let both = both.map(|(n, text)| (address(n).owner("o"), desired(text, n.into())));
        let changes = tracker.changes(out_of_date, both.into());
        assert_eq!(tracker.commit(changes, ingress).len(), 2);
        tracker
    }

    /// Applies the desired rows of the marked keys. Returns the owners that changed.
    fn update(tracker: &mut ServiceTracker, text: &str) -> (Vec<String>, ServiceChanges) {
        let out_of_date = tracker.take_out_of_date();
        let keys = out_of_date.keys.iter();
        let rows = keys.map(|key| (key.owner("o"), desired(text, 1)));
        let rows = rows.collect();
        let mut changes = tracker.changes(out_of_date, rows);
        let owners = changes.take_rows().map(|(owner, _)| owner).collect();
        (owners, changes)
    }

    #[test]
    fn only_changed_rows_of_marked_keys_are_applied() {
        let mut ingress = IngressPorts::default();
        let mut tracker = tracker(&mut ingress);
        assert_eq!(update(&mut tracker, "a").0, [""; 0], "nothing is marked");
        tracker.mark([address(1)]);
        assert_eq!(
            update(&mut tracker, "a").0,
            [""; 0],
            "the rows are the same"
        );
        tracker.mark([address(1)]);
        assert_eq!(update(&mut tracker, "c").0, [address(1).owner("o")]);
    }

    #[test]
    fn batches_take_each_key_once() {
        let mut tracker = tracker(&mut IngressPorts::default());
        tracker.mark([1, 2, 3].map(address));
        assert_eq!(
            tracker.take_batch(2).unwrap().keys,
            [1, 2].map(address).into()
        );
        assert_eq!(tracker.take_batch(2), None);
        assert_eq!(tracker.take_out_of_date().keys, [address(3)].into());
    }

    #[test]
    fn refused_changes_are_tried_again() {
        let mut ingress = IngressPorts::default();
        let mut tracker = tracker(&mut ingress);
        tracker.mark([address(1)]);
        let (owners, changes) = update(&mut tracker, "c");
        tracker.revert(changes);
        tracker.mark([address(2)]);
        assert_eq!(owners, [address(1).owner("o")]);
        let both = [address(1).owner("o"), address(2).owner("o")];
        assert_eq!(update(&mut tracker, "c").0, both);
    }

    #[test]
    fn rows_that_nobody_wants_are_removed_when_all_is_out_of_date() {
        let mut ingress = IngressPorts::default();
        let mut tracker = tracker(&mut ingress);
        tracker.mark_all();
        let (owners, changes) = update(&mut tracker, "");
        assert_eq!(owners.len(), 2);
        assert_eq!(tracker.commit(changes, &mut ingress), []);
        assert!(!tracker.has_rows(&address(1).owner("o")));
    }

    #[test]
    fn a_port_is_new_when_its_first_service_comes() {
        let mut ingress = IngressPorts::default();
        let port = |n| BTreeSet::from([("tcp".to_owned(), n, n)]);
        let none = BTreeSet::new();
        assert_eq!(ingress.replace(&none, &port(80)).len(), 1);
        assert_eq!(
            ingress.replace(&none, &port(80)),
            [],
            "an update of the service"
        );
        assert_eq!(ingress.replace(&port(80), &none), []);
        assert_eq!(
            ingress.replace(&none, &port(80)),
            [],
            "it has never been free"
        );
        ingress.replace(&port(80), &none);
        ingress.replace(&port(80), &none);
        assert_eq!(ingress.replace(&none, &port(80)).len(), 1);
    }
}
