//! The names in one network. They are added and removed one endpoint at a time.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use serde::{Deserialize, Serialize};

/// What one endpoint adds to a zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// Lower-case names with their addresses: containers, aliases, services and `tasks.<service>`.
    pub names: Vec<(String, IpAddr)>,
    /// Addresses with their primary names.
    pub pointers: Vec<(IpAddr, String)>,
}

#[derive(Debug, Default)]
pub struct Zone {
    /// The network's name. `name.network` resolves, too, and names in PTR records end with it.
    pub network: String,
    /// Addresses in their order, each with the number of listings that have it under this name.
    names: HashMap<Box<str>, Vec<(IpAddr, u32)>>,
    /// An address has two names for a moment when it moves. The newer one is the last.
    pointers: HashMap<IpAddr, Vec<Box<str>>>,
}

impl Zone {
    pub fn new(network: &str, listings: impl IntoIterator<Item = Listing>) -> Self {
        let mut zone = Self {
            network: network.to_owned(),
            ..Self::default()
        };
        listings.into_iter().for_each(|listing| zone.add(listing));
        zone
    }

    pub fn add(&mut self, listing: Listing) {
        for (name, address) in listing.names {
            let all = self
                .names
                .entry(name.into())
                .or_insert_with(|| Vec::with_capacity(1));
            match all.binary_search_by_key(&address, |(address, _)| *address) {
                Ok(at) => all[at].1 += 1,
                Err(at) => all.insert(at, (address, 1)),
            }
        }
        for (address, name) in listing.pointers {
            let all = self
                .pointers
                .entry(address)
                .or_insert_with(|| Vec::with_capacity(1));
            all.push(name.into());
        }
    }

    /// Undoes [`Self::add`].
    pub fn remove(&mut self, listing: &Listing) {
        for (name, address) in &listing.names {
            let Some(all) = self.names.get_mut(name.as_str()) else {
                continue;
            };
            all.retain_mut(|(other, listings)| {
                *listings -= u32::from(other == address);
                *listings > 0
            });
            if all.is_empty() {
                self.names.remove(name.as_str());
            }
        }
        for (address, name) in &listing.pointers {
            let Some(all) = self.pointers.get_mut(address) else {
                continue;
            };
            if let Some(at) = all.iter().position(|other| **other == **name) {
                all.remove(at);
            }
            if all.is_empty() {
                self.pointers.remove(address);
            }
        }
    }

    pub(crate) fn addresses(&self, name: &str) -> Option<Vec<IpAddr>> {
        Some(
            self.names
                .get(name)?
                .iter()
                .map(|(address, _)| *address)
                .collect(),
        )
    }

    pub(crate) fn pointer(&self, address: &IpAddr) -> Option<&str> {
        Some(self.pointers.get(address)?.last()?)
    }
}

/// A zone that all resolvers on its network read.
#[derive(Clone, Debug, Default)]
pub struct SharedZone(Arc<RwLock<Zone>>);

impl SharedZone {
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Zone> {
        self.0.read()
    }

    pub fn write(&self) -> RwLockWriteGuard<'_, Zone> {
        self.0.write()
    }
}

impl From<Zone> for SharedZone {
    fn from(zone: Zone) -> Self {
        Self(Arc::new(RwLock::new(zone)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_until_its_last_listing_is_removed() {
        let (service, address) = ([10, 0, 0, 2].into(), [10, 0, 0, 3].into());
        let task = |name: &str| Listing {
            names: vec![("web".into(), service), (name.into(), address)],
            pointers: vec![(address, name.into())],
        };
        let mut zone = Zone::new("net", [task("old"), task("new")]);
        assert_eq!(zone.pointer(&address), Some("new"));
        zone.remove(&task("old"));
        assert_eq!(zone.addresses("web"), Some(vec![service]));
        assert_eq!(
            (zone.addresses("old"), zone.pointer(&address)),
            (None, Some("new"))
        );
        zone.remove(&task("new"));
        assert!(zone.names.is_empty() && zone.pointers.is_empty());
    }
}
