//! Creates and deletes networks.

use cnm::driver::Driver as _;
use cnm::model::Network;
use engine_types::{Error, Result};

use super::requests;
use super::rows::{self, DRIVER};
use super::state::{Server, State};
use plugin_client::wire::network as wire;

impl Server {
    pub(super) fn check_gateway(
        &self,
        request: &wire::GwAllocCheck,
    ) -> Result<wire::GwAllocChecked> {
        let network = requests::network_from_options(&request.options)?;
        Ok(wire::GwAllocChecked {
            skip_ipv4: !DRIVER.needs_gateway_address(&network, false),
            skip_ipv6: !DRIVER.needs_gateway_address(&network, true),
        })
    }

    pub(super) async fn create_network(&self, request: &wire::CreateNetwork) -> Result<()> {
        let network = requests::network(request)?;
        let mut state = self.lock().await?;
        if state.networks.contains_key(&network.id) {
            let id = network.id;
            return Err(Error::forbidden(format!("network {id} already exists")));
        }
        self.remove_overlapping(&mut state, &network).await?;
        let others: Vec<_> = state.networks.values().collect();
        DRIVER.validate(&network, &others)?;
        self.networks.write(&network.id, &network)?;
        let (owner, rows) = rows::network_rows(&network, self.kernel.unsupported());
        if let Err(error) = self.kernel.set(&owner, rows).await {
            self.networks.remove(&network.id)?;
            return Err(Error::system(error));
        }
        state.networks.insert(network.id.clone(), network);
        Ok(())
    }

    /// Removes networks whose subnets overlap with those of a new one. An engine never has two such networks, so the old one
    /// is left over from a call that the engine or this process did not survive. Fails if the old network has endpoints.
    async fn remove_overlapping(&self, state: &mut State, network: &Network) -> Result<()> {
        let overlaps = |other: &&Network| {
            let mut pairs = other
                .pools
                .iter()
                .flat_map(|a| network.pools.iter().map(move |b| (a, b)));
            pairs.any(|(a, b)| a.subnet.contains(&b.subnet) || b.subnet.contains(&a.subnet))
        };
        let overlapping: Vec<String> = state
            .networks
            .values()
            .filter(overlaps)
            .map(|n| n.id.clone())
            .collect();
        for id in overlapping {
            if state.endpoints_of(&id).next().is_some() {
                return Err(Error::forbidden(format!(
                    "subnets of network {} overlap those of network {id}, which has endpoints",
                    network.id
                )));
            }
            tracing::warn!(
                network = id,
                "removing an unused network: its subnet is requested for another one"
            );
            self.remove_network(state, &id).await?;
        }
        Ok(())
    }

    pub(super) async fn delete_network(&self, id: &str) -> Result<()> {
        let mut state = self.lock().await?;
        self.remove_network(&mut state, id).await
    }

    /// Removes a network, if it exists, with any endpoints that the engine did not delete.
    async fn remove_network(&self, state: &mut State, id: &str) -> Result<()> {
        let Some(network) = state.networks.get(id) else {
            return Ok(());
        };
        let (owner, _) = rows::network_rows(network, self.kernel.unsupported());
        let left: Vec<String> = state.endpoints_of(id).map(|e| e.id.clone()).collect();
        for endpoint in left {
            tracing::warn!(
                network = id,
                endpoint,
                "removing an endpoint that the engine did not delete before its network"
            );
            self.remove_endpoint(state, &endpoint).await?;
        }
        self.kernel.remove(&owner).await.map_err(Error::system)?;
        self.networks.remove(id)?;
        state.networks.remove(id);
        Ok(())
    }
}
