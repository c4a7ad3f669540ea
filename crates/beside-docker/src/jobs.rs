//! Carries out the machine's jobs. It decides nothing, and keeps no state of its own.
//!
//! After `docker network prune`, Docker 28 forgets a MAC address that the user has chosen.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cnm::model::GATEWAY_BRIDGE;
use cnm::{ConnectRequest, Handover};
use encodings::percent;
use engine_types::container::Summary;
use engine_types::network::{EndpointSettings, Inspect};
use engine_types::system::AddressPool;
use engine_types::{Error, Result};
use plugin_client::wire::network::{CONNECTED, InterfaceName, Joined, NEXT_HOP, StaticRoute};
use plugin_server::ObjectDir;
use serde::Deserialize;
use serde_json::json;
use tracing::{info, warn};

use crate::container::Container;
use crate::docker::{Docker, filter, is_on, name_of, networks_of, optional, stored_containers};
use crate::images::Images;
use crate::machine::{Connect, Job, Outcome, Survey};
use crate::records::{Binding, Endpoint, NAME, sandbox_of, subnets};

/// How long a container waits for a dockerd that may still be starting.
const WHILE_STARTING: Duration = Duration::from_millis(300);
const PATIENCE: Duration = Duration::from_secs(10);
/// Docker lists its pools only if the user has set them.
const DEFAULT_POOLS: [&str; 5] = [
    "172.17.0.0/16",
    "172.18.0.0/15",
    "172.20.0.0/14",
    "172.24.0.0/13",
    "192.168.0.0/16",
];

pub struct Jobs {
    pub networks: cnm::Controller,
    pub mesh: mesh::Mesh,
    pub docker: Docker,
    pub images: Images,
    pub bindings: Arc<ObjectDir<Binding>>,
    pub endpoints: Arc<ObjectDir<Endpoint>>,
    /// Returns the process id of a running dockerd.
    pub find_dockerd: fn() -> Option<String>,
}

/// A stalled disk must not hold up the threads that answer Docker.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(Error::system)?
}

/// Refuses a name that the container has already. Docker would give our interface the next number,
/// and the guard would trust the other interface until the name is corrected.
async fn check_name_is_free(name: &str, netns: PathBuf) -> Result<()> {
    let list = move || {
        let listed = netstate::run_in_netns(&netns, netstate::host_interfaces);
        listed.map_err(Error::system)?.map_err(Error::system)
    };
    if blocking(list)
        .await?
        .iter()
        .any(|interface| interface.name == name)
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
        next_hop: route.via.map_or_default(|via| via.to_string()),
    });
    let prefix = handover
        .name_in_container
        .trim_end_matches(|c: char| c.is_ascii_digit());
    Joined {
        routes: routes.collect(),
        interface: InterfaceName {
            src_name: handover.name_on_host,
            dst_prefix: prefix.into(),
        },
        ..Joined::default()
    }
}

impl Jobs {
    pub async fn run(&self, job: Job) -> Result<Outcome> {
        let plane = self.mesh.control_plane();
        let bindings = self.bindings.clone();
        match job {
            Job::SaveBinding(binding) => {
                blocking(move || bindings.write(&binding.id, &binding)).await?
            }
            Job::RemoveBinding(id) => blocking(move || bindings.remove(&id)).await?,
            Job::SaveEndpoint(endpoint) => self.save(*endpoint).await?,
            Job::Allocate {
                network,
                holder,
                chosen,
            } => {
                let chosen = Vec::from_iter(chosen.map(|ip| ip.to_string()));
                let (_, given) = plane.attach(&network, &holder, chosen).await?;
                return Ok(Outcome::Addresses(given));
            }
            Job::Release { network, holder } => plane.detach(&network, &holder).await?,
            Job::CreateMeshNetwork(name, _) if self.mesh.is_removed(&name) => {
                return Err(Error::not_found(format!("the mesh has no network {name}")));
            }
            Job::CreateMeshNetwork(name, options) => {
                drop(self.networks.create(&name, *options).await?)
            }
            Job::RemoveMeshNetwork(id) => plane.remove(&id).await?,
            Job::Connect(connect) => {
                let endpoint = connect.endpoint.clone();
                let joined = self.connect(*connect).await;
                if joined.is_err()
                    && let Err(error) = self.disconnect(endpoint, true).await
                {
                    warn!(%error, "cannot undo a failed join");
                }
                return Ok(Outcome::Joined(json!(join_answer(joined?))));
            }
            Job::Disconnect { endpoint, is_kept } => self.disconnect(*endpoint, is_kept).await?,
            Job::Describe(sandbox, description) => {
                self.networks.describe(&sandbox, *description).await?
            }
            Job::SetAnchors(networks) => {
                let set = self.networks.set_anchors(networks).await;
                let error = set.as_ref().err().map(|error| error.message.clone());
                self.networks.set_waiting("a network", error);
                set?;
            }
            Job::Identify {
                endpoint,
                is_answering,
            } => {
                let limit = if is_answering {
                    PATIENCE
                } else {
                    WHILE_STARTING
                };
                let found = match tokio::time::timeout(limit, self.find_joining(&endpoint)).await {
                    Ok(found) if is_answering => found?,
                    Ok(found) => found.unwrap_or_default(),
                    Err(_) => None,
                };
                return Ok(Outcome::Containers(Vec::from_iter(found)));
            }
            Job::ReadFiles => return self.read_files().await.map(Outcome::Containers),
            Job::Inspect(id) => {
                return Ok(Outcome::Containers(Vec::from_iter(
                    self.inspect(&id).await?,
                )));
            }
            Job::Survey { is_full } => return self.survey(is_full).await.map(Outcome::Survey),
            Job::CreateNetwork(request) => {
                self.docker.post("/networks/create", Some(request)).await?
            }
            Job::RemoveNetwork(id) => self.docker.remove_network(&id).await?,
            Job::GiveBack {
                container,
                network,
                settings,
            } => self.give_back(&container, &network, *settings).await?,
            Job::Start(id) => {
                info!(
                    container = id,
                    "starting a container that this driver has kept from starting"
                );
                self.docker
                    .post(&format!("/containers/{id}/start"), None)
                    .await?;
            }
        }
        Ok(Outcome::Done)
    }

    async fn read_files(&self) -> Result<Vec<Container>> {
        let find_dockerd = self.find_dockerd;
        let read = move || {
            let process = find_dockerd().ok_or_else(|| Error::system("cannot find dockerd"))?;
            let stored = stored_containers(&process);
            stored
                .map_err(|error| Error::system(format!("cannot read Docker's containers: {error}")))
        };
        blocking(read).await
    }

    async fn give_back(
        &self,
        container: &str,
        network: &str,
        settings: EndpointSettings,
    ) -> Result<()> {
        info!(
            container,
            network, "connecting a container to a network that it has lost"
        );
        // Only its file has the MAC address that the user has chosen.
        let stored = self.read_files().await.unwrap_or_default();
        let own = stored.iter().find(|own| own.id == container);
        let settings = own
            .and_then(|own| own.network_settings.networks.get(network))
            .unwrap_or(&settings);
        let config = json!({
            "IPAMConfig": settings.ipam_config,
            "Links": settings.links,
            "Aliases": settings.aliases,
            "MacAddress": settings.mac_address,
            "DriverOpts": settings.driver_opts,
            "GwPriority": settings.gw_priority,
        });
        let request = json!({"Container": container, "EndpointConfig": config});
        let path = format!("/networks/{}/connect", percent::encode(network));
        self.docker.post(&path, Some(request)).await
    }

    async fn save(&self, endpoint: Endpoint) -> Result<()> {
        let endpoints = self.endpoints.clone();
        blocking(move || endpoints.write(&endpoint.id, &endpoint)).await
    }

    async fn connect(
        &self,
        Connect {
            endpoint,
            holders,
            sandbox: spec,
        }: Connect,
    ) -> Result<Handover> {
        let netns = endpoint.netns.as_deref().unwrap_or(Path::new(""));
        let sandbox = sandbox_of(netns);
        let network = &endpoint.binding.network;
        for holder in holders {
            self.mesh.pass_addresses(network, &holder, &sandbox).await?;
        }
        if !netns.exists() {
            return Err(Error::invalid(
                "the container has no network namespace yet, so its first lookups would fail: this needs Docker 28 or later, running as root and not as a snap",
            ));
        }
        if let Some(name) = endpoint.interface_name() {
            check_name_is_free(name, netns.into()).await?;
        }
        self.save(endpoint.clone()).await?;
        let addresses = endpoint.addresses.iter().map(IpAddr::to_string).collect();
        self.mesh
            .control_plane()
            .attach(network, &sandbox, addresses)
            .await?;
        if let Some(spec) = spec {
            self.networks.sandbox_create(spec).await?;
        }
        let request = ConnectRequest {
            network: network.clone(),
            settings: endpoint.settings.clone(),
            ..ConnectRequest::default()
        };
        let network = self.networks.connect(&sandbox, request).await?;
        self.networks.handover(&sandbox, &network)
    }

    /// Continues after errors, and returns the last.
    async fn disconnect(&self, mut endpoint: Endpoint, is_kept: bool) -> Result<()> {
        let mut errors = Vec::new();
        if let Some(sandbox) = endpoint.sandbox() {
            let network = &endpoint.binding.network;
            let joined = self.networks.endpoints(&sandbox);
            if joined.values().any(|joined| joined.network_id == *network) {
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
        }
        endpoint.netns = None;
        if is_kept {
            self.save(endpoint).await?;
        } else {
            let endpoints = self.endpoints.clone();
            blocking(move || endpoints.remove(&endpoint.id)).await?;
        }
        errors.pop().map_or(Ok(()), Err)
    }

    /// Uses only listings, because `inspect` would wait until the container has joined.
    async fn find_joining(&self, endpoint: &Endpoint) -> Result<Option<Container>> {
        let network: Inspect = self
            .docker
            .get(&format!("/networks/{}", endpoint.binding.id))
            .await?;
        let mut listed = network.containers.unwrap_or_default().into_values();
        let Some(own) = listed.find(|other| other.endpoint_id == endpoint.id) else {
            return Ok(None);
        };
        let path = format!("/containers/json?all=1&{}", filter("name", &[&own.name]));
        let similar: Vec<Summary> = self.docker.get(&path).await?;
        let Some(summary) = similar.iter().find(|other| name_of(other) == own.name) else {
            return Ok(None);
        };
        let mut container = Container {
            name: format!("/{}", own.name),
            image: summary.image_id.clone(),
            ..Container::default()
        };
        container.config.labels = summary.labels.clone().unwrap_or_default();
        let networks =
            networks_of(summary).map(|(name, endpoint)| (name.clone(), endpoint.clone()));
        container.network_settings.networks = networks.collect();
        // Docker notes a network's id only once the container has joined.
        let joining = container
            .network_settings
            .networks
            .entry(network.name)
            .or_default();
        joining.network_id = network.id;
        container.image_labels = self.images.labels(&container).await?;
        Ok(Some(container))
    }

    pub async fn inspect(&self, term: &str) -> Result<Option<Container>> {
        let Some(mut container) = self.docker.inspect(term).await? else {
            return Ok(None);
        };
        container.image_labels = self.images.labels(&container).await?;
        if policy::has_policy(&container.config.labels) {
            let all: Vec<Inspect> = self.docker.get("/networks").await?;
            let bridge = all.iter().filter(|network| network.name == GATEWAY_BRIDGE);
            container.way_out = bridge.flat_map(subnets).map(|(subnet, _)| subnet).collect();
        }
        Ok(Some(container))
    }

    async fn survey(&self, is_full: bool) -> Result<Survey> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Info {
            default_address_pools: Option<Vec<AddressPool>>,
        }

        let mut survey = Survey {
            networks: self.docker.get("/networks").await?,
            ..Survey::default()
        };
        if !is_full {
            return Ok(survey);
        }
        let ours = Vec::from_iter(
            survey
                .networks
                .iter()
                .filter(|network| network.driver == NAME),
        );
        for network in &ours {
            let path = format!("/networks/{}", network.id);
            let whole = optional(self.docker.get::<Inspect>(&path).await)?.unwrap_or_default();
            let listed = whole.containers.unwrap_or_default().into_values();
            survey.endpoints.extend(listed.map(|one| one.endpoint_id));
        }
        for container in self
            .docker
            .get::<Vec<Summary>>("/containers/json?all=1")
            .await?
        {
            let runs = ["running", "paused"].contains(&container.state.as_str());
            let mode = &container.host_config.network_mode;
            if runs
                || mode.starts_with("container:")
                || ours.iter().any(|network| is_on(&container, network))
            {
                survey.containers.insert(container.id);
            }
        }
        let info: Info = self.docker.get("/info").await?;
        let set = info.default_address_pools.unwrap_or_default();
        let mut bases = Vec::from_iter(set.iter().map(|pool| pool.base.clone()));
        if bases.is_empty() {
            bases = DEFAULT_POOLS.map(Into::into).into();
        }
        survey.pools = bases.iter().filter_map(|base| base.get()).collect();
        Ok(survey)
    }
}
