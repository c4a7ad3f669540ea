//! Asks a running engine for its inventory. Both engines speak the same API.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result};
use engine::offline::parse_link;
use engine_types::container::{ContainerJSONBase, InspectResponse, State, Summary};
use engine_types::system::Info;
use engine_types::{Empty, PortMap, from_reply, image, network, volume};
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::inventory::{
    Container, Endpoint, Image, Inventory, Mount, Network, Plugin, Port, Volume,
};
use crate::request::Host;
use crate::stored::image_names;

const QUESTION: Duration = Duration::from_secs(120);
/// The time that a container gets to start or stop.
const ACTION: Duration = Duration::from_secs(3600);
/// Restart policies count a container that ends sooner as one that has failed to start.
const SETTLED: SignedDuration = SignedDuration::from_secs(10);

pub struct Api<'a, H> {
    pub host: &'a H,
    pub address: String,
}

/// `GET /volumes`, with the field that marks Docker's cluster volumes.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct VolumeList {
    volumes: Vec<ListedVolume>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedVolume {
    #[serde(flatten)]
    volume: volume::Volume,
    cluster_volume: Option<Empty>,
}

/// An entry of `GET /plugins`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ListedPlugin {
    id: String,
    name: String,
    enabled: bool,
}

impl<H: Host> Api<'_, H> {
    pub async fn get<T: Default + DeserializeOwned>(&self, path: &str) -> Result<T> {
        let failed = || format!("cannot get {path} from the engine");
        let body = self.host.ask(&self.address, "GET", path, QUESTION).await;
        let reply: Value =
            serde_json::from_slice(&body.with_context(failed)?).with_context(failed)?;
        from_reply(&reply).with_context(failed)
    }

    /// Fails if the engine does not answer.
    pub async fn ping(&self) -> Result<()> {
        self.get::<Empty>("/version").await.map(drop)
    }

    /// Starts, stops, pauses or unpauses a container.
    pub async fn act(&self, id: &str, verb: &str) -> Result<()> {
        let path = format!("/containers/{id}/{verb}");
        self.host
            .ask(&self.address, "POST", &path, ACTION)
            .await
            .map(drop)
    }

    pub async fn inventory(&self) -> Result<Inventory> {
        let info: Info = self.get("/info").await?;
        let mut inventory = Inventory {
            is_live: true,
            node: info.swarm.node_id,
            ..Inventory::default()
        };
        let mut containers = Vec::new();
        for row in self.get::<Vec<Summary>>("/containers/json?all=1").await? {
            let labels = row.labels.as_ref();
            if labels.is_none_or(|labels| !labels.contains_key("com.docker.swarm.task.id")) {
                containers.push(self.inspect(&row).await?);
            } else if row.state == "running" {
                inventory.running_tasks.push(listed_name(&row));
            }
        }
        containers.sort_by_cached_key(started_at);
        inventory.containers = containers
            .iter()
            .map(|found| container(found, &containers))
            .collect();
        // Docker's parent images without a name are its build cache. Pontoon's are the user's.
        let images = if info.server_version.contains("+pontoon") {
            "/images/json?all=1"
        } else {
            "/images/json"
        };
        for row in self.get::<Vec<image::Summary>>(images).await? {
            let names = row.repo_tags.iter().chain(&row.repo_digests).flatten();
            inventory.images.push(Image {
                id: row.id.clone(),
                config: row.id,
                names: image_names(names.map(String::as_str)),
            });
        }
        for row in self.get::<VolumeList>("/volumes").await?.volumes {
            // Docker takes this folder of a disk for a volume. Cluster volumes are the swarm's.
            if row.volume.name != "lost+found" && row.cluster_volume.is_none() {
                inventory.volumes.push(Volume {
                    name: row.volume.name,
                    driver: row.volume.driver,
                    labels: row.volume.labels.unwrap_or_default(),
                    options: row.volume.options.unwrap_or_default(),
                });
            }
        }
        for row in self.get::<Vec<network::Inspect>>("/networks").await? {
            if row.scope != "swarm" && !cnm::model::is_predefined(&row.name) {
                inventory.networks.push(network(row));
            }
        }
        for row in self.get::<Vec<ListedPlugin>>("/plugins").await? {
            inventory.plugins.push(Plugin {
                id: row.id,
                name: row.name,
                is_enabled: row.enabled,
            });
        }
        Ok(inventory)
    }

    /// Docker lists containers that it cannot inspect, if their layers are damaged. They count as dead.
    async fn inspect(&self, row: &Summary) -> Result<InspectResponse> {
        let path = format!("/containers/{}/json", row.id);
        // Decoded apart: a reply that cannot be decoded does not mean that the container is dead.
        let reply = self.get::<Value>(&path).await;
        if reply.is_ok() || matches!(row.state.as_str(), "running" | "paused" | "restarting") {
            return from_reply(&reply?).with_context(|| format!("invalid reply to {path}"));
        }
        self.ping().await?;
        let base = ContainerJSONBase {
            id: row.id.clone(),
            name: listed_name(row),
            state: Some(State {
                status: "dead".to_owned(),
                ..State::default()
            }),
            ..ContainerJSONBase::default()
        };
        Ok(InspectResponse {
            base,
            ..InspectResponse::default()
        })
    }
}

fn listed_name(row: &Summary) -> String {
    let name = row.names.iter().flatten().next().map_or("", String::as_str);
    name.trim_start_matches('/').to_owned()
}

fn started_at(container: &InspectResponse) -> Option<Timestamp> {
    container.base.state.as_ref()?.started_at.parse().ok()
}

fn network(row: network::Inspect) -> Network {
    let pools = row.ipam.config.into_iter().flatten();
    let subnets = pools.filter_map(|pool| pool.subnet.get());
    Network {
        id: row.id,
        name: row.name,
        driver: row.driver,
        ipam_driver: row.ipam.driver,
        subnets: subnets.map(|subnet| subnet.trunc()).collect(),
    }
}

/// Returns one of Compose's labels, which is empty if it is missing.
fn label<'a>(container: &'a InspectResponse, name: &str) -> &'a str {
    let key = format!("com.docker.compose.{name}");
    let config = container.config.as_ref();
    let value = config.and_then(|config| config.labels.as_ref()?.get(&key));
    value.map_or("", String::as_str)
}

/// Reads Compose's label, which lists `service:condition:restart` with commas between them.
fn dependencies(container: &InspectResponse, all: &[InspectResponse]) -> BTreeMap<String, bool> {
    let project = label(container, "project");
    let mut found = BTreeMap::new();
    for entry in label(container, "depends_on").split_terminator(',') {
        let (service, condition) = entry.split_once(':').unwrap_or((entry, ""));
        for other in all {
            if label(other, "project") == project && label(other, "service") == service {
                found.insert(
                    other.base.id.clone(),
                    condition.starts_with("service_healthy"),
                );
            }
        }
    }
    found
}

fn container(found: &InspectResponse, all: &[InspectResponse]) -> Container {
    let base = found.base.clone();
    let state = base.state.unwrap_or_default();
    let host = base.host_config.unwrap_or_default();
    let network = found.network_settings.clone().unwrap_or_default();
    let mut container = Container {
        id: base.id,
        name: base.name.trim_start_matches('/').to_owned(),
        image: base.image,
        state: state.status,
        exit_code: state.exit_code,
        depends_on: dependencies(found, all),
        auto_remove: host.auto_remove,
        log_driver: host.log_config.r#type.clone(),
        has_interfaces: !network.attached_interfaces.is_empty(),
        ports: ports(&network.base.ports.unwrap_or_default()),
        ..Container::default()
    };
    let is_young =
        started_at(found).is_some_and(|time| Timestamp::now().duration_since(time) < SETTLED);
    if container.state == "running" && base.restart_count != 0 && is_young {
        container.state = "restarting".to_owned();
    }
    for point in found.mounts.clone().unwrap_or_default() {
        let is_volume = point.r#type == "volume";
        if is_volume || point.r#type == "bind" {
            let mount = Mount {
                is_volume,
                source: if is_volume { point.name } else { point.source },
                is_writable: point.rw,
            };
            container.mounts.insert(point.destination, mount);
        }
    }
    // `--tmpfs` hides a volume at the same path.
    let tmpfs = host.tmpfs.unwrap_or_default();
    container.mounts.retain(|path, _| !tmpfs.contains_key(path));
    for (name, settings) in network.networks.unwrap_or_default() {
        let endpoint = Endpoint {
            ipv4: settings.ip_address.to_string(),
            ipv6: settings.global_ipv6_address.to_string(),
        };
        let fixed = settings.ipam_config.unwrap_or_default();
        container.has_fixed_address |=
            !fixed.ipv4_address.is_empty() || !fixed.ipv6_address.is_empty();
        container.networks.insert(name, endpoint);
    }
    for mode in [&host.network_mode, &host.pid_mode, &host.ipc_mode] {
        if let Some(other) = mode.strip_prefix("container:") {
            container.joins.push(other.to_owned());
        }
    }
    for link in host.links.iter().flatten() {
        if let Ok((other, _)) = parse_link(link)
            && matches!(host.network_mode.as_str(), "default" | "bridge")
        {
            container.joins.push(other.to_owned());
        }
    }
    container
}

/// Leaves out the IPv6 twin of a port on all addresses: Docker's versions differ in whether they
/// show it, and in its number.
fn ports(published: &PortMap) -> BTreeSet<Port> {
    let mut ports = BTreeSet::new();
    for (target, bindings) in published.iter() {
        let bindings = bindings.unwrap_or_default();
        let is_on_all = bindings.iter().any(|binding| binding.host_ip == "0.0.0.0");
        for binding in bindings {
            if !is_on_all || binding.host_ip != "::" {
                ports.insert(Port {
                    target: target.clone(),
                    host_ip: binding.host_ip.to_string(),
                    host_port: binding.host_port,
                });
            }
        }
    }
    ports
}
