//! This host's networks. They change only together with the store.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use ipam::Addresses;

use super::service_tracker::ServiceTracker;
use crate::model::{Filtering, Network, Pool};
use crate::store::StoredNetwork;
use crate::zone::{Named, Zone};

/// Networks by id.
#[derive(Default)]
pub(crate) struct Networks(BTreeMap<String, NetworkEntry>);

/// A network with what is derived from it.
pub(crate) struct NetworkEntry {
    pub network: Network,
    /// Free and used addresses of each pool.
    pub addresses: Vec<Addresses>,
    pub zone: Zone,
    /// Endpoints whose names in `zone` may be out of date; `None` for all.
    pub renamed: Option<BTreeSet<Arc<str>>>,
    pub services: ServiceTracker,
    /// `None` while the network has no policy filters, or if all of them may be out of date.
    filter_changes: Option<FilterChanges>,
    /// The job that the network's policies give its filters. It is empty after they have changed.
    pub needed_filtering: OnceLock<Option<Filtering>>,
    /// Held while endpoints or peers of an on-demand network change, so that nobody adds rows of a peer to a network that is
    /// being removed from the kernel.
    pub lock: Arc<tokio::sync::Mutex<()>>,
}

/// The parts of a network whose policy filters or members may be out of date.
#[derive(Default)]
pub(crate) struct FilterChanges {
    /// Containers on this host.
    pub containers: BTreeSet<String>,
    /// Endpoints on other hosts.
    pub endpoints: BTreeSet<Arc<str>>,
    /// Services' addresses.
    pub services: BTreeSet<IpAddr>,
}

impl FilterChanges {
    pub fn extend(&mut self, more: Self) {
        self.containers.extend(more.containers);
        self.endpoints.extend(more.endpoints);
        self.services.extend(more.services);
    }
}

impl Deref for Networks {
    type Target = BTreeMap<String, NetworkEntry>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Networks {
    /// Adds, replaces or removes a network as the store has it. If the network only gains pools,
    /// its addresses stay in use.
    pub fn apply(&mut self, stored: StoredNetwork) {
        let (id, network) = stored.into_parts();
        let Some(network) = network else {
            self.0.remove(&id);
            return;
        };
        match self.0.get_mut(&id) {
            Some(entry) if network.pools.starts_with(&entry.network.pools) => {
                let added = network.pools.iter().skip(entry.addresses.len());
                entry.addresses.extend(added.map(address_space));
                entry.network = network;
                entry.needed_filtering.take();
            }
            _ => drop(self.0.insert(id, NetworkEntry::new(network))),
        }
    }

    pub fn services_mut(&mut self, id: &str) -> Option<&mut ServiceTracker> {
        Some(&mut self.0.get_mut(id)?.services)
    }

    pub fn filter_changes_mut(&mut self, id: &str) -> Option<&mut FilterChanges> {
        self.0.get_mut(id)?.filter_changes.as_mut()
    }

    /// Returns the changes since the last call. The next ones are tracked only if `is_filtered`.
    pub fn take_filter_changes(&mut self, id: &str, is_filtered: bool) -> Option<FilterChanges> {
        let next = is_filtered.then(FilterChanges::default);
        std::mem::replace(&mut self.0.get_mut(id)?.filter_changes, next)
    }

    /// Notes that the strictest policy on a network may have changed.
    pub fn forget_filtering(&mut self, id: &str) {
        if let Some(entry) = self.0.get_mut(id) {
            entry.needed_filtering.take();
        }
    }

    /// Notes that the names of an endpoint may have changed.
    pub fn mark_renamed(&mut self, id: &str, endpoint: Arc<str>) {
        if let Some(renamed) = self.0.get_mut(id).and_then(|entry| entry.renamed.as_mut()) {
            renamed.insert(endpoint);
        }
    }

    /// Applies changes to a network's zone, which is up to date then.
    pub fn update_zone(&mut self, id: &str, changes: Vec<(Arc<str>, Option<Named>)>) {
        let Some(entry) = self.0.get_mut(id) else {
            return;
        };
        entry.renamed = Some(BTreeSet::new());
        entry.zone.network.clone_from(&entry.network.name);
        for (endpoint, named) in changes {
            entry.zone.set(endpoint, named);
        }
    }

    /// A network and the address spaces of its pools.
    pub fn addresses_mut(&mut self, id: &str) -> Option<(&Network, &mut [Addresses])> {
        let entry = self.0.get_mut(id)?;
        Some((&entry.network, &mut entry.addresses))
    }
}

impl NetworkEntry {
    pub fn new(network: Network) -> Self {
        Self {
            addresses: network.pools.iter().map(address_space).collect(),
            network,
            zone: Zone::default(),
            renamed: None,
            services: ServiceTracker::default(),
            filter_changes: None,
            needed_filtering: OnceLock::new(),
            lock: Arc::default(),
        }
    }
}

/// The address space of a pool, in which the gateway and auxiliary addresses are taken.
pub(super) fn address_space(pool: &Pool) -> Addresses {
    let mut space = Addresses::new(pool.subnet, pool.range);
    for reserved in pool.gateway.iter().chain(pool.aux.values()) {
        if let Err(error) = space.claim(*reserved) {
            tracing::debug!(subnet = %pool.subnet, address = %reserved, %error, "cannot reserve an address");
        }
    }
    space
}
