//! Addresses of containers: a key for each, which only one host can create.
//!
//! They have no lease. A host that is cut off from the store keeps its containers, so their addresses must not be given to
//! others. Only when a network has no other address left, those of hosts that are gone are used again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use engine_types::{Error, Result};
use kv::{Entry, Expected};
use parking_lot::{Mutex, MutexGuard};
use peers::LocalEndpoints;
use serde::{Deserialize, Serialize};

use crate::errors;
use crate::hosts::Hosts;

const DIRECTORY: &str = "addresses";

/// Value of a reserved address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// The host's id.
    pub host: String,
    pub container: String,
}

impl disk::json::Record for Reservation {
    const FORMAT: u32 = 1;
}

/// Network and address.
type Place = (String, IpAddr);

/// Network and id of an endpoint.
pub type EndpointId = (String, String);

pub struct Reservations {
    pub hosts: Hosts,
    /// This host's id.
    host: String,
    /// Addresses and the containers that they are reserved for, until those have an endpoint. Several containers may
    /// compete for one address.
    joining: Mutex<BTreeMap<(Place, String), Claim>>,
}

#[derive(PartialEq)]
enum Claim {
    /// The store has not answered yet.
    Asked,
    Granted,
}

impl Reservations {
    pub fn new(hosts: Hosts, host: &str) -> Self {
        Self {
            hosts,
            host: host.to_owned(),
            joining: Mutex::default(),
        }
    }

    fn joining(&self) -> MutexGuard<'_, BTreeMap<(Place, String), Claim>> {
        self.joining.lock()
    }

    /// Returns false if another container was faster.
    pub async fn put(
        &self,
        network: &str,
        address: IpAddr,
        container: &str,
        expected: Expected,
    ) -> Result<bool> {
        let claim = ((network.to_owned(), address), container.to_owned());
        // Before the key exists, so that `release_unused` never takes it for a forgotten one.
        self.joining().entry(claim.clone()).or_insert(Claim::Asked);
        let written = self.write(network, address, container, expected).await;
        let mut joining = self.joining();
        if matches!(written, Ok(true)) {
            joining.insert(claim, Claim::Granted);
        } else if joining.get(&claim) == Some(&Claim::Asked) {
            joining.remove(&claim);
        }
        written
    }

    /// Like [`Self::put`], but without a claim: enough for an address that an endpoint has already.
    async fn write(
        &self,
        network: &str,
        address: IpAddr,
        container: &str,
        expected: Expected,
    ) -> Result<bool> {
        let value = Reservation {
            host: self.host.clone(),
            container: container.to_owned(),
        };
        let value = disk::json::encode(&value, None).map_err(Error::system)?;
        let key = key(network, address);
        match self.hosts.store.put(&key, &value, expected, None).await {
            Ok(_) => Ok(true),
            Err(kv::Error::Conflict) => Ok(false),
            Err(error) => Err(errors::from_store(error)),
        }
    }

    pub async fn taken(&self, network: &str) -> Result<Vec<(IpAddr, Entry)>> {
        let entries = self
            .hosts
            .store
            .list(&format!("{DIRECTORY}/{network}"))
            .await;
        let entries = entries.map_err(errors::from_store)?.into_iter();
        Ok(entries
            .filter_map(|entry| Some((place(&entry.key)?.1, entry)))
            .collect())
    }

    /// Forgets addresses that were reserved for a container which did not join or has left.
    pub fn forget(&self, network: &str, container: &str) {
        self.joining()
            .retain(|((of, _), holder), _| of != network || holder != container);
    }

    /// Deletes this host's reservations that no endpoint needs; with `""`, in all networks.
    pub async fn release_unused(
        &self,
        network: &str,
        local: impl Fn() -> Arc<LocalEndpoints>,
    ) -> kv::Result<()> {
        let directory = format!("{DIRECTORY}/{network}");
        let entries = self
            .hosts
            .store
            .list(directory.trim_end_matches('/'))
            .await?;
        // A container that joins is first among `joining`, then among the endpoints, and for a moment among both.
        let joining: BTreeSet<_> = self
            .joining()
            .keys()
            .map(|(place, _)| place.clone())
            .collect();
        let used = used_places(&local()).into_iter().map(|(_, place)| place);
        let used: BTreeSet<_> = used.collect();
        // Before any wait, after which such an address may be another container's.
        self.joining()
            .retain(|(place, _), claim| *claim == Claim::Asked || !used.contains(place));
        for entry in entries {
            let place = place(&entry.key).filter(|_| self.is_own(&entry));
            if place.is_some_and(|place| !joining.contains(&place) && !used.contains(&place)) {
                match self
                    .hosts
                    .store
                    .delete(&entry.key, Expected::Version(entry.version))
                    .await
                {
                    Ok(()) | Err(kv::Error::Conflict) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Makes sure that the addresses of this host's endpoints are reserved for it. Returns the endpoints whose address another
    /// host has taken while this one was gone.
    pub async fn confirm(&self, local: &LocalEndpoints) -> Result<BTreeSet<EndpointId>> {
        let entries = self
            .hosts
            .store
            .list(DIRECTORY)
            .await
            .map_err(errors::from_store)?;
        let holders = entries
            .iter()
            .filter_map(|e| Some((place(&e.key)?, read(e)?.host)));
        let holders: BTreeMap<Place, String> = holders.collect();
        let mut lost = BTreeSet::new();
        for (endpoint, place) in used_places(local) {
            let is_own = match holders.get(&place) {
                Some(host) => *host == self.host,
                None => self.restore(&place).await?,
            };
            if !is_own {
                lost.insert(endpoint);
            }
        }
        Ok(lost)
    }

    /// Writes a missing reservation back. Returns whether the address is this host's.
    async fn restore(&self, (network, address): &Place) -> Result<bool> {
        if self.write(network, *address, "", Expected::Absent).await? {
            return Ok(true);
        }
        // The write of a confirmation that was interrupted may have arrived only now.
        let entry = self.hosts.store.get(&key(network, *address)).await;
        let entry = entry.map_err(errors::from_store)?;
        Ok(entry.is_some_and(|entry| self.is_own(&entry)))
    }

    /// Whether the endpoint still exists, and no other host has one of its addresses.
    pub async fn can_reclaim(&self, endpoint: &EndpointId, local: &LocalEndpoints) -> bool {
        let mut places = used_places(local);
        places.retain(|(user, _)| user == endpoint);
        for (_, (network, address)) in &places {
            match self.hosts.store.get(&key(network, *address)).await {
                Ok(None) => {}
                Ok(Some(entry)) if self.is_own(&entry) => {}
                _ => return false,
            }
        }
        !places.is_empty()
    }

    fn is_own(&self, entry: &Entry) -> bool {
        read(entry).is_some_and(|reservation| reservation.host == self.host)
    }

    /// Everybody who has an address in a network.
    pub async fn holders(&self, network: &str) -> Result<Vec<Reservation>> {
        let taken = self.taken(network).await?;
        Ok(taken.iter().filter_map(|(_, entry)| read(entry)).collect())
    }

    /// Deletes all reservations of a network that is gone.
    pub async fn clear(&self, network: &str) -> Result<()> {
        for (_, entry) in self.taken(network).await? {
            let deleted = self
                .hosts
                .store
                .delete(&entry.key, Expected::Anything)
                .await;
            deleted.map_err(errors::from_store)?;
        }
        Ok(())
    }
}

/// The addresses of this host's endpoints.
pub fn used_places(local: &LocalEndpoints) -> Vec<(EndpointId, Place)> {
    let mut places = Vec::new();
    for (network, endpoints) in &local.networks {
        for (id, endpoint) in endpoints {
            for address in [Some(endpoint.address), endpoint.address_v6]
                .into_iter()
                .flatten()
            {
                let place = (network.clone(), address.addr());
                places.push(((network.clone(), id.clone()), place));
            }
        }
    }
    places
}

pub fn key(network: &str, address: IpAddr) -> String {
    format!("{DIRECTORY}/{network}/{address}")
}

fn place(key: &str) -> Option<Place> {
    let (directory, address) = key.rsplit_once('/')?;
    let (_, network) = directory.rsplit_once('/')?;
    Some((network.to_owned(), address.parse().ok()?))
}

fn read(entry: &Entry) -> Option<Reservation> {
    disk::json::decode(&entry.value).ok()
}

pub fn is_abandoned(entry: &Entry, present: &BTreeSet<String>) -> bool {
    read(entry).is_some_and(|reservation| !present.contains(&reservation.host))
}
