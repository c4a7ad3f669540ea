//! This node's sandbox in the routing mesh. It is like a container's, but without a container: it has an endpoint with the node's
//! address on the ingress network, and one on `docker_gwbridge`, to which the host forwards published ports.

use engine_types::Result;
use engine_types::network::EndpointSettings;
use ipnet::IpNet;

use super::Controller;
use super::connect::ConnectRequest;
use super::sandbox::amend;
use crate::control_plane::SharedNetwork;
use crate::endpoint_settings::with_addresses;
use crate::model::{INGRESS_SANDBOX, SandboxSpec};
use crate::service::update::update_services;

impl Controller {
    /// Joins the routing mesh with the addresses that the managers gave this node on the ingress network. `None` leaves it.
    pub async fn set_ingress(&self, ingress: Option<(SharedNetwork, Vec<IpNet>)>) -> Result<()> {
        let controller = self.clone();
        let change = async move { controller.change_ingress(ingress).await };
        self.0.ingress.change(change).await
    }

    /// Opens or closes the routing mesh's TCP ports for IPv6 clients, where its network has only IPv4.
    pub async fn set_ipv6_clients(&self, is_open: bool) -> Result<()> {
        let context = self.0.clone();
        let change = async move {
            let ingress = context.state().ingress_sandbox().cloned();
            let Some(ingress) = ingress.filter(|s| s.spec.takes_ipv6_clients != is_open) else {
                return Ok(());
            };
            amend(&context, INGRESS_SANDBOX, |s| {
                s.spec.takes_ipv6_clients = is_open
            })
            .await?;
            let networks = Vec::from_iter(ingress.endpoints.into_iter().map(|e| e.network));
            for network in &networks {
                if let Some(services) = context.state().networks.services_mut(network) {
                    services.mark_all();
                }
            }
            update_services(&context, &networks).await;
            Ok(())
        };
        self.0.ingress.change(change).await
    }

    async fn change_ingress(&self, ingress: Option<(SharedNetwork, Vec<IpNet>)>) -> Result<()> {
        let context = &self.0;
        let wanted = ingress.as_ref().map(|(n, own)| (n.id.clone(), own.clone()));
        let present = context.state().ingress_sandbox().and_then(|sandbox| {
            let inside = sandbox.endpoints.iter().find(|e| !e.is_gateway)?;
            Some((inside.network.clone(), inside.addresses().collect()))
        });
        if wanted != present {
            self.remove_ingress_sandbox().await;
            if let Some((former, _)) = &present
                && let Err(error) = self.forget_shared_network(former).await
            {
                tracing::debug!(network = former, %error, "cannot forget the previous ingress network");
            }
        }
        if let Some((network, own)) = ingress {
            let id = network.id.clone();
            let _hold = self.add_shared_network(network).await?;
            if wanted != present {
                self.create_ingress_sandbox(id, own).await?;
            }
        }
        Ok(())
    }

    async fn create_ingress_sandbox(&self, network: String, own: Vec<IpNet>) -> Result<()> {
        let spec = SandboxSpec {
            container_id: INGRESS_SANDBOX.into(),
            container_name: "ingress-endpoint".into(),
            ..SandboxSpec::default()
        };
        self.sandbox_create(spec).await?;
        let request = ConnectRequest {
            network,
            settings: EndpointSettings {
                ipam_config: Some(with_addresses(own)),
                ..EndpointSettings::default()
            },
            preallocated: true,
            ..ConnectRequest::default()
        };
        let joined = self.connect(INGRESS_SANDBOX, request).await;
        if joined.is_err() {
            self.remove_ingress_sandbox().await;
        }
        joined.map(drop)
    }

    async fn remove_ingress_sandbox(&self) {
        for error in self.sandbox_remove(INGRESS_SANDBOX).await {
            tracing::warn!(%error, "error while leaving the routing mesh");
        }
    }
}
