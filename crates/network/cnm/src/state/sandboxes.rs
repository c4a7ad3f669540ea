//! Replaces sandboxes and names, and marks the services and filters whose rows follow from them.

use peers::NameRecord;

use super::State;
use super::service_tracker::ServiceKey;
use crate::model::Sandbox;

impl State {
    /// Replaces the sandbox of a container, or removes it.
    pub fn set_sandbox(&mut self, container: &str, sandbox: Option<Sandbox>) {
        let after = sandbox.clone();
        self.mark_filters(container);
        let before = match sandbox {
            Some(sandbox) => self.sandboxes.insert(container.to_owned(), sandbox),
            None => self.sandboxes.remove(container),
        };
        self.mark_filters(container);
        for (one, other) in [(&before, &after), (&after, &before)] {
            for endpoint in one.iter().flat_map(|sandbox| &sandbox.endpoints) {
                let network = &endpoint.network;
                let stays = other
                    .as_ref()
                    .is_some_and(|sandbox| sandbox.endpoint_on(network).is_some());
                let is_other = |(s, _): (&Sandbox, _)| s.spec.container_id != container;
                let alone = !self.endpoints_on(network).any(is_other);
                let is_ingress = one.as_ref().is_some_and(Sandbox::is_ingress);
                self.networks
                    .mark_renamed(network, endpoint.id.as_str().into());
                if let Some(services) = self.networks.services_mut(network) {
                    // Services have rows on this host as long as it has an endpoint on the network.
                    if is_ingress || (alone && !stays) {
                        services.mark_all();
                    }
                    let service = endpoint.service.iter();
                    services.mark(service.flat_map(ServiceKey::all));
                    services.mark_refusing(endpoint.ips());
                }
            }
        }
    }

    /// Sets or removes the names of an endpoint on another host. Returns whether anything has changed.
    pub fn set_names(&mut self, network: &str, endpoint: &str, record: Option<NameRecord>) -> bool {
        if record
            .as_ref()
            .is_some_and(|record| record.is_routed_client)
        {
            self.with_routed_clients
                .retain(|id| self.remote.contains_key(id));
            self.with_routed_clients.insert(network.to_owned());
        }
        // The endpoint may leave one service and join another.
        self.mark_remote_member(network, endpoint);
        let remote = self.remote.entry(network.to_owned()).or_default();
        let endpoint = remote.id(endpoint);
        let Some(changed) = remote.set_names(&endpoint, record) else {
            return false;
        };
        self.mark_remote_member(network, &endpoint);
        self.networks.mark_renamed(network, endpoint);
        if let Some(services) = self.networks.services_mut(network) {
            services.mark(changed);
        }
        true
    }
}
