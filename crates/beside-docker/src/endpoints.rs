//! Connects Docker's containers to the mesh's networks. Each call can be repeated, as Docker does after a broken connection.

use std::path::PathBuf;

use cnm::model::{Knowledge, Role, SandboxSpec, endpoint_mac};
use cnm::{ConnectRequest, Handover};
use engine_types::network::{EndpointIPAMConfig, EndpointSettings};
use engine_types::{Error, Result};
use plugin_client::wire::network::{
    CONNECTED, CreateEndpoint, CreatedEndpoint, InterfaceName, Join, Joined, NEXT_HOP, StaticRoute,
};
use plugin_server::requests::check_id;

use crate::driver::{Driver, Endpoint, sandbox_of};

const IFNAME: &str = "com.docker.network.endpoint.ifname";

/// A plugin can give Docker only a prefix, to which Docker appends the first free number.
fn prefix_of(interface: &str) -> &str {
    interface.trim_end_matches(|c: char| c.is_ascii_digit())
}

fn check_interface_name(name: &str) -> Result<()> {
    let prefix = prefix_of(name);
    if name != format!("{prefix}0") || ["", "eth"].contains(&prefix) {
        return Err(Error::invalid(format!(
            "cannot call the interface {name}: Docker numbers a plugin's interfaces, so choose a name like db0, but not eth0"
        )));
    }
    Ok(())
}

/// Refuses a name that the container has already. Docker would give our interface the next number,
/// and the guard would trust the other interface until the name is corrected.
async fn check_name_is_free(endpoint: &Endpoint, netns: PathBuf) -> Result<()> {
    let Some(name) = endpoint
        .settings
        .driver_opts
        .as_ref()
        .and_then(|options| options.get(IFNAME))
    else {
        return Ok(());
    };
    let list = move || {
        netstate::run_in_netns(&netns, netstate::host_interfaces).map_err(std::io::Error::other)?
    };
    let listed = tokio::task::spawn_blocking(list)
        .await
        .map_err(Error::system)?;
    if listed
        .map_err(Error::system)?
        .iter()
        .any(|interface| interface.name == *name)
    {
        return Err(Error::conflict(format!(
            "the container has an interface {name} already"
        )));
    }
    Ok(())
}

/// Without a gateway in the answer, Docker also connects the container to `docker_gwbridge`.
fn join_answer(handover: Handover) -> Joined {
    let routes = handover.routes.iter().map(|route| StaticRoute {
        destination: route.dst.to_string(),
        route_type: route.via.map_or(CONNECTED, |_| NEXT_HOP),
        next_hop: route.via.map(|via| via.to_string()).unwrap_or_default(),
    });
    Joined {
        routes: routes.collect(),
        interface: InterfaceName {
            src_name: handover.name_on_host,
            dst_prefix: prefix_of(&handover.name_in_container).into(),
        },
        ..Joined::default()
    }
}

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
        let name = request.options.get(IFNAME).and_then(|name| name.as_str());
        name.map_or(Ok(()), check_interface_name)?;
        let settings = EndpointSettings {
            ipam_config: Some(EndpointIPAMConfig {
                ipv4_address: interface.address,
                ipv6_address: interface.address_ipv6,
                link_local_ips: None,
            }),
            mac_address: mac.clone(),
            driver_opts: name.map(|name| [(IFNAME.into(), name.into())].into()),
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

    pub(crate) async fn join(&self, request: &Join) -> Result<Joined> {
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
        check_name_is_free(&endpoint, netns.clone()).await?;
        self.endpoints.put(endpoint.clone())?;
        let joined = self.connect(&endpoint, netns).await;
        if joined.is_err() {
            self.leave_endpoint(&endpoint.id).await?;
        }
        joined.map(join_answer)
    }

    async fn connect(&self, endpoint: &Endpoint, netns: PathBuf) -> Result<Handover> {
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
        let network = self.networks.connect(&sandbox, request).await?;
        self.networks.handover(&sandbox, &network)
    }

    /// Undoes `Join`, or any part of it.
    async fn leave_endpoint(&self, id: &str) -> Result<()> {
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
        } else {
            errors.extend(self.networks.pass_routes_on(&sandbox).await.err());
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
