//! Connects Docker's containers to the mesh's networks. Each call can be repeated, as Docker does after a broken connection.

use std::path::PathBuf;

use cnm::ConnectRequest;
use cnm::model::{Knowledge, Role, SandboxSpec, endpoint_mac};
use engine_types::network::{EndpointIPAMConfig, EndpointSettings};
use engine_types::{Error, Result};
use plugin_client::wire::network::{CreateEndpoint, CreatedEndpoint, Join};
use plugin_server::requests::check_id;

use crate::driver::{Driver, Endpoint, sandbox_of};

const IFNAME: &str = "com.docker.network.endpoint.ifname";
const SYSCTLS: &str = "com.docker.network.endpoint.sysctls";

impl Driver {
    pub(crate) fn create_endpoint(&self, request: CreateEndpoint) -> Result<CreatedEndpoint> {
        let id = check_id(&request.endpoint)?;
        let interface = request.interface;
        let assigned = plugin_client::parse_assigned(CreatedEndpoint {
            interface: interface.clone(),
        })
        .map_err(Error::invalid)?;
        let addresses = Vec::from_iter(
            assigned
                .ipv4
                .into_iter()
                .chain(assigned.ipv6)
                .map(|address| address.addr()),
        );
        let mac = assigned
            .mac
            .unwrap_or_else(|| endpoint_mac(addresses.first().copied(), &id))
            .to_string();
        let option = |key: &str| {
            Some((
                key.to_owned(),
                request.options.get(key)?.as_str()?.to_owned(),
            ))
        };
        if option(IFNAME).is_some_and(|(_, name)| name.starts_with("eth")) {
            return Err(Error::invalid(
                "Docker gives names such as eth0 to its own interfaces: choose another one",
            ));
        }
        let settings = EndpointSettings {
            ipam_config: Some(EndpointIPAMConfig {
                ipv4_address: interface.address,
                ipv6_address: interface.address_ipv6,
                link_local_ips: None,
            }),
            mac_address: mac.clone(),
            driver_opts: Some([IFNAME, SYSCTLS].into_iter().filter_map(option).collect()),
            ..EndpointSettings::default()
        };
        let binding = self.binding(&request.network)?;
        self.endpoints.put(Endpoint {
            id,
            binding,
            addresses,
            settings,
            netns: None,
        })?;
        let mut created = CreatedEndpoint::default();
        if assigned.mac.is_none() {
            created.interface.mac = mac;
        }
        Ok(created)
    }

    pub(crate) async fn join(&self, request: &Join) -> Result<()> {
        self.leave_endpoint(&request.endpoint).await?;
        let mut endpoint = self
            .endpoints
            .get(&request.endpoint)
            .ok_or_else(|| Error::not_found("unknown endpoint"))?;
        let netns = PathBuf::from(&request.sandbox);
        if !netns.exists() {
            return Err(Error::invalid(
                "the container has no network namespace yet, so its first lookups would fail: this needs Docker 28 or later, running as root and not as a snap",
            ));
        }
        endpoint.netns = Some(netns.clone());
        for other in self.endpoints.those(|other| {
            other.netns == endpoint.netns && other.binding.network == endpoint.binding.network
        }) {
            if other.binding.id != endpoint.binding.id {
                return Err(Error::conflict(
                    "the container is on this network of the mesh already, under another name",
                ));
            }
            // Docker has removed it while this service was stopped.
            self.delete_endpoint(&other.id).await?;
        }
        self.endpoints.put(endpoint.clone())?;
        let joined = self.connect(&endpoint, netns).await;
        if joined.is_err() {
            self.leave_endpoint(&endpoint.id).await?;
        }
        joined
    }

    async fn connect(&self, endpoint: &Endpoint, netns: PathBuf) -> Result<()> {
        let sandbox = sandbox_of(&netns);
        self.claim_addresses(endpoint, &sandbox).await?;
        if self.networks.sandbox(&sandbox).is_none() {
            let identity = self.identify(endpoint).await?;
            let known = if identity.is_some() {
                Knowledge::Labels
            } else {
                Knowledge::Nothing
            };
            let (container_name, labels) = identity.unwrap_or_default();
            let spec = SandboxSpec {
                container_id: sandbox.clone(),
                container_name,
                labels,
                ipv6_disabled: endpoint.binding.has_ipv6
                    && endpoint.addresses.iter().all(|address| address.is_ipv4()),
                role: Role::Borrowed { netns, known },
                ..SandboxSpec::default()
            };
            self.networks.sandbox_create(spec).await?;
        }
        let request = ConnectRequest {
            network: endpoint.binding.network.clone(),
            settings: endpoint.settings.clone(),
            ..ConnectRequest::default()
        };
        self.networks.connect(&sandbox, request).await.map(drop)
    }

    /// Undoes `Join`, or any part of it.
    pub(crate) async fn leave_endpoint(&self, id: &str) -> Result<()> {
        let Some(mut endpoint) = self.endpoints.get(id) else {
            return Ok(());
        };
        let Some(sandbox) = endpoint.sandbox() else {
            return Ok(());
        };
        let network = &endpoint.binding.network;
        let mut errors = Vec::new();
        if self
            .networks
            .endpoints(&sandbox)
            .values()
            .any(|joined| joined.network_id == *network)
        {
            errors.extend(
                self.networks
                    .disconnect(&sandbox, network, true)
                    .await
                    .err(),
            );
        }
        errors.extend(
            self.mesh
                .control_plane()
                .detach(network, &sandbox)
                .await
                .err(),
        );
        if self.networks.endpoints(&sandbox).is_empty() {
            errors.extend(self.networks.sandbox_remove(&sandbox).await);
        }
        endpoint.netns = None;
        self.endpoints.put(endpoint)?;
        errors.pop().map_or(Ok(()), Err)
    }

    pub(crate) async fn delete_endpoint(&self, id: &str) -> Result<()> {
        let left = self.leave_endpoint(id).await;
        left.and(self.endpoints.remove(id))
    }

    /// Removes endpoints for which Docker will not call.
    pub(crate) async fn reclaim(&self, endpoints: Vec<Endpoint>) -> Result<()> {
        for endpoint in endpoints {
            let _alone = self.calls.write().await;
            self.delete_endpoint(&endpoint.id).await?;
        }
        Ok(())
    }
}
