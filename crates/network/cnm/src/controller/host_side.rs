//! Networks and endpoints that another engine asks this controller for, as its plugin. See [`Role::HostSide`].
//!
//! The engine chooses ids, subnets and addresses. It does not ask again for a removal that it has missed or not survived, so
//! what it has evidently forgotten is removed here.

use engine_types::{Error, Result};

use super::Controller;
use super::remove_network::remove_local;
use super::transition::{TransitionScope, transition};
use crate::model::{Endpoint, Mapping, Network, Pool, Publish, Role, Sandbox};
use crate::network::install::install;

impl Controller {
    /// Adds a network that has its id, subnets and gateways already.
    pub async fn add_host_side_network(&self, network: Network) -> Result<()> {
        let context = &self.0;
        let network = network.into_host_side();
        let id = &network.id;
        if policy::has_policy(&network.options) {
            return Err(Error::invalid(
                "a policy cannot be enforced on a network of pontoon plugin",
            ));
        }
        if context.state().networks.contains_key(id) {
            return Err(Error::forbidden(format!("network {id} already exists")));
        }
        self.remove_overlapping(&network).await?;
        let lock = context.network_locks.exclusive(id).await;
        context.state().claim_given_pools(&network)?;
        let installed = install(context, &lock, &network).await;
        if installed.is_err() {
            context.state().release_pools(&network);
        }
        installed
    }

    /// Removes networks whose subnets overlap with those of a new one. An engine never has two such networks, so it has
    /// forgotten the old one. Fails if the old network has endpoints.
    async fn remove_overlapping(&self, network: &Network) -> Result<()> {
        let overlaps = |old: &Pool| {
            let mut subnets = network.pools.iter().map(|pool| pool.subnet);
            subnets.any(|new| new.contains(&old.subnet) || old.subnet.contains(&new))
        };
        let overlapping: Vec<String> = {
            let state = self.0.state();
            let all = state.all_networks();
            let found = all.filter(|old| old.pools.iter().any(overlaps));
            found.map(|old| old.id.clone()).collect()
        };
        for id in overlapping {
            if self.0.state().is_in_use(&id) {
                return Err(Error::forbidden(format!(
                    "subnets of network {} overlap those of network {id}, which has endpoints",
                    network.id
                )));
            }
            tracing::warn!(
                network = id,
                "removing an unused network: its subnet is requested for another one"
            );
            remove_local(&self.0, &id).await?;
        }
        Ok(())
    }

    /// Removes a network, if it exists, with any endpoints that the engine did not delete.
    pub async fn remove_host_side_network(&self, id: &str) -> Result<()> {
        if !self.0.state().networks.contains_key(id) {
            return Ok(());
        }
        for endpoint in self.host_sides() {
            if endpoint.network == id {
                tracing::warn!(
                    network = id,
                    endpoint = endpoint.id,
                    "removing an endpoint that the engine did not delete before its network"
                );
                self.remove_host_side(&endpoint.id).await?;
            }
        }
        remove_local(&self.0, id).await.map(drop)
    }

    pub fn host_side_network(&self, id: &str) -> Result<Network> {
        self.0.state().network(id).cloned()
    }

    /// Adds an endpoint that has its id and addresses already. Its interface waits on the host until the engine takes it.
    pub async fn add_host_side(&self, endpoint: Endpoint) -> Result<()> {
        let id = endpoint.id.clone();
        let _lock = self.0.lock_sandbox(&id).await;
        let scope = TransitionScope {
            container: &id,
            networks: vec![endpoint.network.clone()],
            force: false,
        };
        transition(&self.0, scope, |state, former| {
            if former.is_some() {
                return Err(Error::forbidden(format!("endpoint {id} already exists")));
            }
            state.network(&endpoint.network)?;
            state.claim_stored(&endpoint);
            Ok(Some(Sandbox::host_side(endpoint)))
        })
        .await
    }

    /// Removes an endpoint, if it exists.
    pub async fn remove_host_side(&self, id: &str) -> Result<()> {
        self.sandbox_remove(id).await.pop().map_or(Ok(()), Err)
    }

    /// Replaces the published ports of an endpoint. On failure the old ones stay.
    pub async fn publish_host_side(&self, id: &str, ports: Vec<Publish>) -> Result<()> {
        let _lock = self.0.lock_sandbox(id).await;
        let (endpoint, _) = self.host_side(id)?;
        let mut sandbox = self.0.state().sandbox(id)?.clone();
        if sandbox.spec.ports == ports {
            return Ok(());
        }
        sandbox.spec.ports = ports;
        let scope = TransitionScope {
            container: id,
            networks: vec![endpoint.network],
            force: false,
        };
        transition(&self.0, scope, |_, _| Ok(Some(sandbox))).await
    }

    /// Returns an endpoint with its published ports.
    pub fn host_side(&self, id: &str) -> Result<(Endpoint, Vec<Mapping>)> {
        let state = self.0.state();
        let missing = || Error::not_found(format!("endpoint {id} not found"));
        let sandbox = state.sandboxes.get(id).ok_or_else(missing)?;
        let endpoint = sandbox.endpoints.first().ok_or_else(missing)?;
        Ok((endpoint.clone(), sandbox.mappings.clone()))
    }

    pub fn host_sides(&self) -> Vec<Endpoint> {
        let state = self.0.state();
        let sandboxes = state.sandboxes.values();
        let host_sides = sandboxes.filter(|sandbox| sandbox.spec.role == Role::HostSide);
        host_sides.flat_map(|s| s.endpoints.clone()).collect()
    }
}
