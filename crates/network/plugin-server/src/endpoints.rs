//! Creates and deletes endpoints, and handles their join and leave.

use cnm::driver::Driver as _;
use cnm::model::Joined;
use engine_types::{Error, Result};
use netstate::ConntrackFilter;
use serde_json::{Value, json};

use super::ports::{port_bindings, udp_flows};
use super::requests;
use super::rows::{self, DRIVER};
use super::state::{Server, State};
use plugin_client::options::{MAC, PORTMAP};
use plugin_client::wire::network as wire;

const IFACE_PREFIX: &str = "com.docker.network.container_iface_prefix";

impl Server {
    pub(super) async fn create_endpoint(
        &self,
        request: &wire::CreateEndpoint,
    ) -> Result<wire::CreatedEndpoint> {
        let mut state = self.lock().await?;
        let network = state.network(&request.network)?;
        let (endpoint, mac) = requests::endpoint(request, network)?;
        if state.endpoints.contains_key(&endpoint.id) {
            let id = endpoint.id;
            return Err(Error::forbidden(format!("endpoint {id} already exists")));
        }
        let (owner, rows) =
            rows::endpoint_rows(network, &endpoint, self.kernel.has_bridge_chains());
        self.endpoints.write(&endpoint.id, &endpoint)?;
        if let Err(error) = self.kernel.set(&owner, rows).await {
            self.endpoints.remove(&endpoint.id)?;
            return Err(Error::system(error));
        }
        state.endpoints.insert(endpoint.id.clone(), endpoint);
        Ok(wire::CreatedEndpoint {
            interface: wire::Interface {
                mac: mac.map(|mac| mac.to_string()).unwrap_or_default(),
                ..Default::default()
            },
        })
    }

    pub(super) async fn delete_endpoint(&self, id: &str) -> Result<()> {
        let mut state = self.lock().await?;
        self.remove_endpoint(&mut state, id).await
    }

    /// Removes the file first: the engine asks only once, and if this is interrupted, the next start cleans up the kernel.
    pub(super) async fn remove_endpoint(&self, state: &mut State, id: &str) -> Result<()> {
        let Some(endpoint) = state.endpoints.get(id) else {
            return Ok(());
        };
        self.endpoints.remove(id)?;
        let (owner, _) = rows::endpoint_rows(
            state.network(&endpoint.network)?,
            endpoint,
            self.kernel.has_bridge_chains(),
        );
        self.kernel.remove(&owner).await.map_err(Error::system)?;
        let Some(endpoint) = state.endpoints.remove(id) else {
            return Ok(());
        };
        let mappings = endpoint
            .joined
            .as_ref()
            .map(|j| &j.ports[..])
            .unwrap_or_default();
        let addresses = endpoint
            .addresses()
            .map(|a| ConntrackFilter::Address(a.addr()));
        let flows = addresses.chain(udp_flows(mappings)).collect();
        self.forget_flows(flows).await;
        mappings.iter().for_each(|m| self.ports.release(m));
        Ok(())
    }

    pub(super) async fn join(&self, request: &wire::Join) -> Result<wire::Joined> {
        let mut state = self.lock().await?;
        let mut endpoint = state.endpoint(&request.endpoint)?.clone();
        let network = state.network(&endpoint.network)?;
        let gateways = match network.internal {
            true => Vec::new(),
            false => DRIVER.next_hops(network, &endpoint),
        };
        let of = |v6| {
            let found = gateways.iter().find(|ip| ip.is_ipv6() == v6);
            found.map(|ip| ip.to_string()).unwrap_or_default()
        };
        let answer = wire::Joined {
            interface: wire::InterfaceName {
                src_name: endpoint.ifname.clone(),
                dst_prefix: network.option(IFACE_PREFIX).unwrap_or("eth").to_string(),
            },
            gateway: of(false),
            gateway_ipv6: of(true),
            routes: Vec::new(),
            // Without a gateway here, Docker would connect the container to docker_gwbridge.
            no_gateway: gateways.is_empty(),
        };
        endpoint.joined = Some(Joined {
            link: Some(endpoint.ifname.clone()),
            gateways,
            no_gateway: answer.no_gateway,
            ..Joined::default()
        });
        self.endpoints.write(&endpoint.id, &endpoint)?;
        state.endpoints.insert(endpoint.id.clone(), endpoint);
        Ok(answer)
    }

    pub(super) async fn leave(&self, id: &str) -> Result<()> {
        let mut state = self.lock().await?;
        let Some(endpoint) = state.endpoints.get(id).cloned() else {
            return Ok(());
        };
        self.set_published(&mut state, endpoint.clone(), Vec::new())
            .await?;
        if let Some(endpoint) = state.endpoints.get_mut(id) {
            endpoint.joined = None;
            self.endpoints.write(id, endpoint)?;
        }
        Ok(())
    }

    pub(super) async fn endpoint_info(&self, id: &str) -> Result<wire::Info> {
        let state = self.lock().await?;
        let endpoint = state.endpoint(id)?;
        let joined = endpoint.joined.iter();
        let ports = joined.flat_map(|j| &j.ports).flat_map(port_bindings);
        let mac = endpoint.mac.to_string();
        let value = [
            (MAC.to_string(), Value::from(mac)),
            (PORTMAP.to_string(), json!(ports.collect::<Vec<_>>())),
        ];
        Ok(wire::Info {
            value: value.into_iter().collect(),
        })
    }
}
