use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peers::{Identity, NameRecord, PeerTable, Protection};

use super::service_tracker::ServiceKey;

/// Endpoints that other hosts have on a network.
#[derive(Default)]
pub(crate) struct RemoteEndpoints {
    pub peers: PeerTable,
    /// By endpoint. Only [`Self::set_identity`] changes them.
    pub identities: BTreeMap<Arc<str>, Arc<Identity>>,
    /// The number of identities with each protection.
    protections: BTreeMap<Protection, usize>,
    names: BTreeMap<Arc<str>, Arc<NameRecord>>,
    tasks: BTreeMap<ServiceKey, BTreeSet<Arc<str>>>,
}

impl RemoteEndpoints {
    /// Returns an endpoint's id, of which its peer and its names share one copy.
    pub fn id(&self, endpoint: &str) -> Arc<str> {
        let named = || self.names.get_key_value(endpoint).map(|(id, _)| id);
        let known = self.peers.id(endpoint).or_else(named);
        known.map_or_else(|| endpoint.into(), Arc::clone)
    }

    /// Names by endpoint.
    pub fn names(&self) -> &BTreeMap<Arc<str>, Arc<NameRecord>> {
        &self.names
    }

    /// Tasks of the service that `key` leads to, by endpoint.
    pub fn tasks(
        &self,
        key: &ServiceKey,
    ) -> impl Iterator<Item = (&Arc<str>, &Arc<NameRecord>)> + use<'_> {
        let endpoints = self.tasks.get(key).into_iter().flatten();
        endpoints.filter_map(|endpoint| self.names.get_key_value(endpoint))
    }

    pub fn service_keys(&self) -> impl Iterator<Item = &ServiceKey> {
        self.tasks.keys()
    }

    /// Ids of all endpoints that have a peer, names or an identity.
    pub fn ids(&self) -> BTreeSet<&Arc<str>> {
        let peers = self.peers.iter().map(|(endpoint, _)| endpoint);
        peers
            .chain(self.names.keys())
            .chain(self.identities.keys())
            .collect()
    }

    pub fn strictest_protection(&self) -> Protection {
        let strictest = self.protections.iter().rfind(|(_, count)| **count > 0);
        strictest.map_or(Protection::None, |(protection, _)| *protection)
    }

    /// Sets or (`None`) removes an endpoint's identity. Returns whether it has changed.
    pub fn set_identity(&mut self, endpoint: &str, identity: Option<Arc<Identity>>) -> bool {
        if self.identities.get(endpoint) == identity.as_ref() {
            return false;
        }
        if let Some(former) = self.identities.remove(endpoint) {
            *self.protections.entry(former.protection).or_insert(1) -= 1;
        }
        if let Some(identity) = identity {
            *self.protections.entry(identity.protection).or_default() += 1;
            self.identities.insert(self.id(endpoint), identity);
        }
        true
    }

    /// Sets or (`None`) removes an endpoint's names. Returns the keys whose tasks may have changed, or `None` if nothing has.
    pub fn set_names(
        &mut self,
        endpoint: &Arc<str>,
        record: Option<NameRecord>,
    ) -> Option<BTreeSet<ServiceKey>> {
        if self.names.get(endpoint).map(AsRef::as_ref) == record.as_ref() {
            return None;
        }
        let record = record.map(|mut record| {
            // The tasks of a service share its description.
            let key = ServiceKey::all(&record.service).next();
            if let Some((_, other)) = key.and_then(|key| self.tasks(&key).next())
                && other.service == record.service
            {
                record.service = other.service.clone();
            }
            Arc::new(record)
        });
        let former = match record.clone() {
            Some(record) => self.names.insert(endpoint.clone(), record),
            None => self.names.remove(endpoint),
        };
        let mut changed = BTreeSet::new();
        for key in former.iter().flat_map(|r| ServiceKey::all(&r.service)) {
            if let Some(tasks) = self.tasks.get_mut(&key) {
                tasks.remove(endpoint);
                if tasks.is_empty() {
                    self.tasks.remove(&key);
                }
            }
            changed.insert(key);
        }
        for key in record.iter().flat_map(|r| ServiceKey::all(&r.service)) {
            let tasks = self.tasks.entry(key.clone()).or_default();
            tasks.insert(endpoint.clone());
            changed.insert(key);
        }
        Some(changed)
    }
}
