//! Finds networks, drivers, sandboxes and endpoints.

use engine_types::reference::{self, Unresolved};
use engine_types::{Error, Result};

use super::State;
use crate::driver::{Capability, Driver, SpansHosts};
use crate::model::{Endpoint, INGRESS_SANDBOX, Network, Sandbox, Scope};

impl State {
    pub fn network(&self, id: &str) -> Result<&Network> {
        match self.networks.get(id) {
            Some(entry) => Ok(&entry.network),
            None => Err(Error::not_found(format!("network {id} not found"))),
        }
    }

    pub fn all_networks(&self) -> impl Iterator<Item = &Network> {
        self.networks.values().map(|entry| &entry.network)
    }

    /// Finds a network by its full id, its name, or the unique beginning of its id, in this order.
    pub fn resolve(&self, term: &str) -> Result<&Network> {
        if let Some(entry) = self.networks.get(term) {
            return Ok(&entry.network);
        }
        let found = reference::find(self.all_networks(), term, |n| &n.id, |n| n.name == term);
        found.map_err(|why| unresolved(term, why))
    }

    pub fn driver(&self, network: &Network) -> Result<&dyn Driver> {
        self.drivers.get(&network.driver)
    }

    /// The network's driver, if its networks reach other hosts by tunnels.
    pub fn tunnel_driver(&self, network: &Network) -> Option<&dyn SpansHosts> {
        self.driver(network).ok()?.hosts()
    }

    pub fn capability(&self, network: &Network) -> Option<Capability> {
        let mut capability = self.driver(network).ok()?.capability();
        capability.multi_host |= network.plugin_spans_hosts;
        Some(capability)
    }

    pub fn is_on_demand(&self, network: &Network) -> bool {
        self.capability(network).is_some_and(|c| c.on_demand)
    }

    /// Whether a control plane allocates the network's addresses. Each node creates the other shared networks itself, and
    /// plugins share those that they call global.
    pub fn is_managed(&self, network: &Network) -> bool {
        let driver_scope = self.capability(network).map(|c| c.scope);
        match network.scope {
            Scope::Local => false,
            Scope::Global => driver_scope == Some(Scope::Swarm),
            Scope::Swarm => driver_scope != Some(Scope::Local),
        }
    }

    /// Whether the network belongs to a control plane.
    pub fn is_shared(&self, network: &Network) -> bool {
        network.scope == Scope::Swarm || self.is_managed(network)
    }

    /// Whether a plugin drives the network.
    pub fn has_driver_plugin(&self, network: &Network) -> bool {
        !network.config_only && !self.drivers.is_built_in(&network.driver)
    }

    pub fn sandbox(&self, container: &str) -> Result<&Sandbox> {
        let missing = || Error::not_found(format!("sandbox for container {container} not found"));
        self.sandboxes.get(container).ok_or_else(missing)
    }

    /// This node's sandbox in the routing mesh, once it is connected.
    pub fn ingress_sandbox(&self) -> Option<&Sandbox> {
        let sandbox = self.sandboxes.get(INGRESS_SANDBOX);
        sandbox.filter(|sandbox| !sandbox.endpoints.is_empty())
    }

    /// This host's endpoints on a network, with their sandboxes.
    pub fn endpoints_on(&self, network: &str) -> impl Iterator<Item = (&Sandbox, &Endpoint)> {
        let sandboxes = self.sandboxes.values();
        sandboxes.filter_map(move |sandbox| Some((sandbox, sandbox.endpoint_on(network)?)))
    }

    pub fn is_in_use(&self, network: &str) -> bool {
        self.endpoints_on(network).next().is_some()
    }
}

/// Docker's error for a network that cannot be found, or not uniquely.
pub(crate) fn unresolved(term: &str, why: Unresolved) -> Error {
    let ambiguous = |n: usize, how: &str| {
        Error::invalid(format!(
            "network {term} is ambiguous ({n} matches found {how})"
        ))
    };
    match why {
        Unresolved::Unknown => Error::not_found(format!("network {term} not found")),
        Unresolved::Names(n) => ambiguous(n, "on name"),
        Unresolved::Prefixes(n) => ambiguous(n, "based on ID prefix"),
    }
}
