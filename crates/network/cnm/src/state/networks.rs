//! This host's networks. They change only together with the store.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use ipam::Addresses;

use super::service_tracker::ServiceTracker;
use crate::model::{Network, Pool};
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
    /// Held while endpoints or peers of an on-demand network change, so that nobody adds rows of a peer to a network that is
    /// being removed from the kernel.
    pub lock: Arc<tokio::sync::Mutex<()>>,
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
            }
            _ => drop(self.0.insert(id, NetworkEntry::new(network))),
        }
    }

    pub fn services_mut(&mut self, id: &str) -> Option<&mut ServiceTracker> {
        Some(&mut self.0.get_mut(id)?.services)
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
