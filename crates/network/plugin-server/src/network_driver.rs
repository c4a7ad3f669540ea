//! Answers the calls of the network driver's protocol with the network controller.

use cnm::driver::Driver as _;
use cnm::model::Mapping;
use drivers::Bridge;
use engine_types::Result;
use serde_json::{Value, json};

use super::requests;
use super::server::Server;
use plugin_client::options::{self, MAC, PORTMAP};
use plugin_client::wire::network as wire;

const IFACE_PREFIX: &str = "com.docker.network.container_iface_prefix";

pub(super) fn check_gateway(request: &wire::GwAllocCheck) -> Result<wire::GwAllocChecked> {
    let network = requests::network_from_options(&request.options)?;
    Ok(wire::GwAllocChecked {
        skip_ipv4: !Bridge.needs_gateway_address(&network, false),
        skip_ipv6: !Bridge.needs_gateway_address(&network, true),
    })
}

impl Server {
    pub(super) async fn create_network(&self, request: &wire::CreateNetwork) -> Result<()> {
        let network = requests::network(request)?;
        self.networks.add_host_side_network(network).await
    }

    pub(super) async fn create_endpoint(
        &self,
        request: &wire::CreateEndpoint,
    ) -> Result<wire::CreatedEndpoint> {
        let network = self.networks.host_side_network(&request.network)?;
        let (endpoint, mac) = requests::endpoint(request, &network)?;
        self.networks.add_host_side(endpoint).await?;
        Ok(wire::CreatedEndpoint {
            interface: wire::Interface {
                mac: mac.map_or_default(|mac| mac.to_string()),
                ..Default::default()
            },
        })
    }

    /// Tells the engine which link to take, and the container's gateways. Nothing changes on the host's side.
    pub(super) fn join(&self, request: &wire::Join) -> Result<wire::Joined> {
        let (endpoint, _) = self.networks.host_side(&request.endpoint)?;
        let network = self.networks.host_side_network(&endpoint.network)?;
        let gateways = if network.internal {
            Vec::new()
        } else {
            Bridge.next_hops(&network, &endpoint)
        };
        let of_family = |v6| {
            let found = gateways.iter().find(|ip| ip.is_ipv6() == v6);
            found.map_or_default(|ip| ip.to_string())
        };
        Ok(wire::Joined {
            interface: wire::InterfaceName {
                src_name: endpoint.ifname,
                dst_prefix: network.option(IFACE_PREFIX).unwrap_or("eth").to_string(),
            },
            gateway: of_family(false),
            gateway_ipv6: of_family(true),
            routes: Vec::new(),
            // Without a gateway here, Docker would connect the container to docker_gwbridge.
            no_gateway: gateways.is_empty(),
        })
    }

    pub(super) async fn publish_ports(&self, request: &wire::EndpointRequest) -> Result<()> {
        let ports = requests::ports(&request.options)?;
        let id = &request.endpoint;
        self.networks.publish_host_side(id, ports).await
    }

    /// Succeeds for an endpoint that is gone.
    pub(super) async fn revoke_ports(&self, id: &str) -> Result<()> {
        if self.networks.host_side(id).is_err() {
            return Ok(());
        }
        self.networks.publish_host_side(id, Vec::new()).await
    }

    pub(super) fn endpoint_info(&self, id: &str) -> Result<wire::Info> {
        let (endpoint, mappings) = self.networks.host_side(id)?;
        let ports: Vec<_> = mappings.iter().flat_map(port_bindings).collect();
        let value = [
            (MAC.to_string(), Value::from(endpoint.mac.to_string())),
            (PORTMAP.to_string(), json!(ports)),
        ];
        Ok(wire::Info {
            value: value.into_iter().collect(),
        })
    }
}

/// Converts a mapping to Docker's port bindings, one per port.
fn port_bindings(mapping: &Mapping) -> impl Iterator<Item = wire::PortBinding> {
    let number = options::protocol_number(&mapping.protocol).unwrap_or_default();
    let host_ip = mapping.host_ip.to_string();
    let first = mapping.host_port;
    let target = mapping.target;
    let count = mapping.count;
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
