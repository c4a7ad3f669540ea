use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engine_types::PortMap;
use engine_types::network::{EndpointSettings, Inspect, SubnetStatus};
use engine_types::{Filters, Result};

use super::Controller;
use crate::model::Scope;
use crate::network::{filter, inspect};
use crate::sandbox;

impl Controller {
    pub async fn list(&self, filters: &Filters) -> Result<Vec<Inspect>> {
        let filter = filter::ListFilter::new(filters)?;
        let mut networks = inspect::visible_networks(&self.0).await?;
        let state = self.0.state();
        networks.retain(|n| filter.matches(n, state.is_in_use(&n.id)));
        Ok(networks)
    }

    /// An empty `scope` stands for any.
    pub async fn inspect(&self, id_or_name: &str, verbose: bool, scope: &str) -> Result<Inspect> {
        let context = &self.0;
        let mut found = inspect::find(context, id_or_name, scope).await?;
        {
            let state = context.state();
            found.containers = Some(inspect::containers(&state, &found.id));
            if verbose {
                let services = inspect::services(&state, &found.id);
                found.services = Some(services).filter(|s| !s.is_empty());
            }
        }
        let scope = Scope::parse(&found.scope);
        if let Some(plane) = scope.and_then(|scope| context.control_plane(scope)) {
            let peers = plane.peers(&found.id).await;
            found.peers = Some(peers).filter(|p| !p.is_empty());
        }
        Ok(found)
    }

    /// The use of a network's addresses, by subnet. `None` if only a plugin or the swarm's managers know it.
    pub async fn address_use(&self, network: &Inspect) -> Option<BTreeMap<String, SubnetStatus>> {
        if !matches!(network.ipam.driver.as_str(), "" | "default") || network.config_only {
            return None;
        }
        let reserved =
            match Scope::parse(&network.scope).and_then(|scope| self.0.control_plane(scope)) {
                Some(plane) if plane.is_manager() => plane.reserved(&network.id).await,
                Some(_) => return None,
                None => Vec::new(),
            };
        Some(inspect::address_use(&self.0.state(), network, reserved))
    }

    /// The addresses that `host-gateway` stands for.
    pub fn host_gateway(&self) -> Vec<IpAddr> {
        sandbox::files::host_gateway(&self.0.state())
    }

    /// A container's endpoint settings by network name, completed with what was allocated.
    pub fn endpoints(&self, container_id: &str) -> BTreeMap<String, EndpointSettings> {
        sandbox::inspect::endpoints(&self.0.state(), container_id)
    }

    /// A container's host ports by container port (`80/tcp`).
    pub fn ports(&self, container_id: &str) -> PortMap {
        sandbox::inspect::ports(&self.0.state(), container_id)
    }

    /// The network of containers that are created without `--network`.
    pub fn default_network(&self) -> &'static str {
        self.0.config.default_network()
    }

    /// Names of the built-in drivers, and of plugins' drivers that have networks here (`docker info`).
    pub fn driver_names(&self) -> Vec<String> {
        let state = self.0.state();
        let networks = state.all_networks().filter(|n| !n.config_only);
        let used = networks.map(|n| &n.driver);
        let names: BTreeSet<_> = state.drivers.built_in_names().chain(used).collect();
        names.into_iter().cloned().collect()
    }

    pub fn built_in_drivers(&self) -> Vec<String> {
        self.0.state().drivers.built_in_names().cloned().collect()
    }

    /// Notes why the networks of a flag do not work yet, or with `None` that they do.
    pub fn set_waiting(&self, flag: &'static str, reason: Option<String>) {
        let mut waiting = self.0.waiting.lock();
        match reason {
            Some(reason) => waiting.insert(flag, reason),
            None => waiting.remove(flag),
        };
    }

    /// The warnings of `docker info` about what the daemon waits for.
    pub fn waiting(&self) -> Vec<String> {
        let warning = |(flag, reason)| format!("WARNING: {flag} is waiting: {reason}");
        self.0.waiting.lock().iter().map(warning).collect()
    }

    /// Notes the ids of the endpoints whose address another host has taken.
    pub fn set_lost_endpoints(&self, ids: BTreeSet<String>) {
        self.0.state().lost_endpoints = ids;
    }

    /// The warnings of `docker info` about the containers that still have such an endpoint.
    pub fn lost_address_warnings(&self) -> Vec<String> {
        let state = self.0.state();
        let mut warnings = Vec::new();
        for sandbox in state.sandboxes.values() {
            for endpoint in &sandbox.endpoints {
                if state.lost_endpoints.contains(&endpoint.id)
                    && let Ok(network) = state.network(&endpoint.network)
                {
                    let cause = explain::lost_address(sandbox.spec.name(), &network.name);
                    warnings.push(format!(
                        "WARNING: {cause}. {}",
                        explain::LOST_ADDRESS_ADVICE
                    ));
                }
            }
        }
        warnings
    }

    /// Says where IPv6 clients may get past the host's firewall.
    pub fn firewall_warnings(&self) -> Vec<String> {
        self.0.relay_filter.lock().warnings.clone()
    }
}
