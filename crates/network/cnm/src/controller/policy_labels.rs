//! Tells the engine what the policies' labels and options on this host are.

use std::collections::BTreeMap;

use peers::Protection;
use policy::{Inventory, Labels, ListedNetwork, Policy, Subject};

use super::Controller;
use crate::model::{HOST_SANDBOX, Knowledge, Mode, Role};

impl Controller {
    /// Returns the running containers with their networks and peers. `image_keys` has the keys of
    /// the images' labels, by the id of the container.
    pub fn policy_inventory(&self, mut image_keys: BTreeMap<String, Vec<String>>) -> Inventory {
        image_keys.insert(HOST_SANDBOX.into(), Vec::new());
        let state = self.0.state();
        let mut inventory = Inventory::default();
        for sandbox in state.sandboxes.values() {
            let spec = &sandbox.spec;
            // A container in the namespace of another has that one's policy.
            if matches!(spec.mode, Mode::Container(_)) {
                continue;
            }
            // The sandboxes of the routing mesh and of builds belong to no container.
            let Some(image_keys) = image_keys.remove(&spec.container_id) else {
                continue;
            };
            let mut subject = Subject::new(spec.name(), spec.all_labels(), image_keys);
            if let Role::Borrowed {
                known: Knowledge::All { subnets, .. },
                ..
            } = &spec.role
                && spec.has_policy()
                && !subnets.is_empty()
            {
                subject.warnings.push("on Docker's own networks, only rules about subnets or any let its neighbours in".into());
            }
            for network in state.own_networks(sandbox) {
                subject.networks.push(network.id.clone());
                inventory
                    .networks
                    .entry(network.id.clone())
                    .or_insert_with(|| ListedNetwork {
                        name: network.name.clone(),
                        options: network.options.clone(),
                        labels: network.labels.clone(),
                    });
            }
            inventory.subjects.push(subject);
        }
        for (network, remote) in &state.remote {
            for (endpoint, _) in remote.peers.iter() {
                if let Some(identity) = state.remote_identity(network, endpoint) {
                    inventory.peers.push((network.clone(), (*identity).clone()));
                }
            }
        }
        inventory
    }

    /// Whether a task with these labels would be unprotected here, because the host has no eBPF.
    pub fn cannot_enforce(&self, labels: &Labels) -> bool {
        let kernel = &self.0.kernel;
        if !policy::has_policy(labels) || kernel.has_fast_path() || kernel.has_socket_balancing() {
            return false;
        }
        let policy = Policy::of_labels(labels).unwrap_or_else(|_| Policy::closed(labels));
        policy.protection() == Protection::Enforce && self.0.state().filtering.is_empty()
    }

    /// Returns the labels of the service whose task has the container with this name.
    pub fn service_labels(&self, container: &str) -> Labels {
        let state = self.0.state();
        state
            .service_labels
            .get(container)
            .cloned()
            .unwrap_or_default()
    }
}
