//! Tracks what is out of date in a network's policy filters.

use std::sync::Arc;

use peers::Identity;

use super::State;
use super::networks::FilterChanges;
use super::service_tracker::ServiceKey;
use crate::model::{Filtering, Network};

impl State {
    /// Notes that the filters of a container's endpoints may have changed.
    pub fn mark_filters(&mut self, container: &str) {
        let Some(sandbox) = self.sandboxes.get(container) else {
            return;
        };
        for endpoint in &sandbox.endpoints {
            if sandbox.spec.has_policy() {
                self.networks.forget_filtering(&endpoint.network);
            }
            if let Some(changes) = self.networks.filter_changes_mut(&endpoint.network) {
                changes.containers.insert(container.to_owned());
            }
        }
    }

    /// Notes that an endpoint on another host may have changed, and with it its present service.
    pub fn mark_remote_member(&mut self, network: &str, endpoint: &str) {
        let Some(changes) = self.networks.filter_changes_mut(network) else {
            return;
        };
        changes.endpoints.insert(endpoint.into());
        if let Some(remote) = self.remote.get(network)
            && let Some(record) = remote.names().get(endpoint)
        {
            changes.services.extend(record.service.virtual_ips());
        }
    }

    /// Sets or removes the identity of an endpoint on another host. Returns whether it has changed.
    pub fn set_identity(
        &mut self,
        network: &str,
        endpoint: &str,
        identity: Option<Arc<Identity>>,
    ) -> bool {
        let remote = self.remote.entry(network.to_owned()).or_default();
        let strictest = remote.strictest_protection();
        if !remote.set_identity(endpoint, identity) {
            return false;
        }
        if remote.strictest_protection() != strictest {
            self.networks.forget_filtering(network);
        }
        self.mark_remote_member(network, endpoint);
        true
    }

    /// Returns [`Self::needed_filtering`], and reads the policies only after they may have changed.
    pub fn cached_filtering(&self, network: &Network) -> Option<Filtering> {
        let cached = &self.networks.get(&network.id)?.needed_filtering;
        *cached.get_or_init(|| self.needed_filtering(network))
    }

    /// Lists everything that a network has now.
    pub fn all_members(&self, network: &str) -> FilterChanges {
        let mut all = FilterChanges::default();
        for (sandbox, _) in self.endpoints_on(network) {
            all.containers.insert(sandbox.spec.container_id.clone());
        }
        if let Some(remote) = self.remote.get(network) {
            all.endpoints = remote.peers.iter().map(|(id, _)| id.clone()).collect();
            for key in remote.service_keys() {
                if let ServiceKey::Address(address) = key {
                    all.services.insert(*address);
                }
            }
        }
        all
    }
}
