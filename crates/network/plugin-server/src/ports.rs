//! Publishes the ports of endpoints.

use cnm::model::{Endpoint, Mapping, Network};
use cnm::ports::{PublishPath, PublishPaths};
use engine_types::{Error, Result};
use netstate::{ConntrackFilter, Ns};

use super::requests;
use super::rows::{self, DRIVER};
use super::state::{Server, State};
use plugin_client::options;
use plugin_client::wire::network as wire;

impl Server {
    pub(super) async fn publish_ports(&self, request: &wire::EndpointRequest) -> Result<()> {
        let wanted = requests::ports(&request.options)?;
        let mut state = self.lock().await?;
        let endpoint = state.endpoint(&request.endpoint)?.clone();
        let Some(joined) = &endpoint.joined else {
            let id = endpoint.id;
            return Err(Error::forbidden(format!(
                "endpoint {id} has not joined a container"
            )));
        };
        let paths = publish_paths(state.network(&endpoint.network)?, &endpoint);
        let firewall = rows::host().firewall;
        let published = self
            .ports
            .publish(&wanted, &paths, &firewall, &joined.ports);
        let mappings = published.await?;
        let done = self
            .set_published(&mut state, endpoint.clone(), mappings.clone())
            .await;
        if done.is_err() {
            let new = mappings.iter().filter(|m| !joined.ports.contains(m));
            new.for_each(|m| self.ports.release(m));
        }
        done
    }

    pub(super) async fn revoke_ports(&self, id: &str) -> Result<()> {
        let mut state = self.lock().await?;
        match state.endpoints.get(id).cloned() {
            Some(endpoint) => self.set_published(&mut state, endpoint, Vec::new()).await,
            None => Ok(()),
        }
    }

    /// Replaces the published ports of an endpoint. On failure the old ones stay.
    pub(super) async fn set_published(
        &self,
        state: &mut State,
        mut endpoint: Endpoint,
        mappings: Vec<Mapping>,
    ) -> Result<()> {
        let Some(joined) = endpoint.joined.as_mut().filter(|j| j.ports != mappings) else {
            return Ok(());
        };
        let former = std::mem::replace(&mut joined.ports, mappings.clone());
        let (owner, rows) = rows::endpoint_rows(
            state.network(&endpoint.network)?,
            &endpoint,
            self.kernel.has_bridge_chains(),
        );
        self.kernel.set(&owner, rows).await.map_err(Error::system)?;
        self.endpoints.write(&endpoint.id, &endpoint)?;
        state.endpoints.insert(endpoint.id.clone(), endpoint);
        let stale = udp_flows(&former).chain(udp_flows(&mappings)).collect();
        self.forget_flows(stale).await;
        let gone = former.iter().filter(|m| !mappings.contains(m));
        gone.for_each(|m| self.ports.release(m));
        Ok(())
    }

    pub(super) async fn forget_flows(&self, flows: Vec<ConntrackFilter>) {
        if let Err(error) = self.kernel.delete_conntrack(Ns::Host, flows).await {
            tracing::debug!(%error, "failed to remove stale conntrack entries");
        }
    }
}

pub(super) fn publish_paths(network: &Network, endpoint: &Endpoint) -> PublishPaths {
    let path = |v6| PublishPath::new(endpoint, network, &DRIVER, &rows::host(), v6);
    [false, true].map(|v6| path(v6).filter(|_| !network.internal))
}

/// Returns the UDP flows to published ports. They have to be forgotten when the port's destination changes.
pub(super) fn udp_flows(mappings: &[Mapping]) -> impl Iterator<Item = ConntrackFilter> {
    let udp = mappings.iter().filter(|m| m.protocol == "udp");
    udp.filter_map(|m| {
        let (first, last) = m.host_ports()?;
        Some(ConntrackFilter::UdpPorts(m.host_ip, first, last))
    })
}

/// Converts a mapping to Docker's port bindings, one per port.
pub(super) fn port_bindings(mapping: &Mapping) -> impl Iterator<Item = wire::PortBinding> {
    let number = options::protocol_number(&mapping.protocol).unwrap_or_default();
    let host_ip = mapping.host_ip.to_string();
    let (first, target, count) = (mapping.host_port, mapping.target, mapping.count);
    first.into_iter().flat_map(move |first| {
        let host_ip = host_ip.clone();
        (0..count).map(move |i| wire::PortBinding {
            protocol: number,
            ip: String::new(),
            port: target.saturating_add(i),
            host_ip: host_ip.clone(),
            host_port: first.saturating_add(i),
            host_port_end: first.saturating_add(i),
        })
    })
}
