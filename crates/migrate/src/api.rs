//! Asks a running engine for its inventory. Both engines speak the same API.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result};
use engine::offline::parse_link;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::planner::inventory::{
    Container, Endpoint, Image, Inventory, Mount, Network, Port, Volume,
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

pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

pub fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn texts(value: &Value) -> BTreeMap<String, String> {
    fields(value)
        .map(|(key, value)| (key.clone(), text(value)))
        .collect()
}

impl<H: Host> Api<'_, H> {
    pub async fn get(&self, path: &str) -> Result<Value> {
        let failed = || format!("cannot get {path} from the engine");
        let body = self.host.ask(&self.address, "GET", path, QUESTION).await;
        serde_json::from_slice(&body.with_context(failed)?).with_context(failed)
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
        let info = self.get("/info").await?;
        let mut inventory = Inventory {
            is_live: true,
            node: text(&info["Swarm"]["NodeID"]),
            ..Inventory::default()
        };
        let mut containers = Vec::new();
        for row in items(&self.get("/containers/json?all=1").await?) {
            if row["Labels"]["com.docker.swarm.task.id"].is_null() {
                containers.push(self.inspect(row).await?);
            } else if row["State"] == "running" {
                inventory.running_tasks.push(name(&row["Names"][0]));
            }
        }
        containers.sort_by_cached_key(started_at);
        inventory.containers = containers
            .iter()
            .map(|json| container(json, &containers))
            .collect();
        // Docker's parent images without a name are its build cache. Pontoon's are the user's.
        let images = if text(&info["ServerVersion"]).contains("+pontoon") {
            "/images/json?all=1"
        } else {
            "/images/json"
        };
        for row in items(&self.get(images).await?) {
            let names = items(&row["RepoTags"]).chain(items(&row["RepoDigests"]));
            inventory.images.push(Image {
                id: text(&row["Id"]),
                config: text(&row["Id"]),
                names: image_names(names.filter_map(Value::as_str)),
            });
        }
        for row in items(&self.get("/volumes").await?["Volumes"]) {
            // Docker takes this folder of a disk for a volume. Cluster volumes are the swarm's.
            if row["Name"] != "lost+found" && row["ClusterVolume"].is_null() {
                inventory.volumes.push(Volume {
                    name: text(&row["Name"]),
                    driver: text(&row["Driver"]),
                    labels: texts(&row["Labels"]),
                    options: texts(&row["Options"]),
                });
            }
        }
        for row in items(&self.get("/networks").await?) {
            if row["Scope"] != "swarm" && !cnm::model::is_predefined(&text(&row["Name"])) {
                inventory.networks.push(network(row));
            }
        }
        Ok(inventory)
    }

    /// Docker lists containers that it cannot inspect, if their layers are damaged. They count as dead.
    async fn inspect(&self, row: &Value) -> Result<Value> {
        let path = format!("/containers/{}/json", text(&row["Id"]));
        let found = self.get(&path).await;
        if found.is_ok()
            || matches!(
                row["State"].as_str(),
                Some("running" | "paused" | "restarting")
            )
        {
            return found;
        }
        self.get("/version").await?;
        Ok(
            serde_json::json!({"Id": row["Id"], "Name": row["Names"][0], "State": {"Status": "dead"}}),
        )
    }
}

fn name(value: &Value) -> String {
    text(value).trim_start_matches('/').to_owned()
}

fn started_at(container: &Value) -> Option<Timestamp> {
    container["State"]["StartedAt"].as_str()?.parse().ok()
}

fn network(row: &Value) -> Network {
    let subnet = |pool: &Value| pool["Subnet"].as_str()?.parse::<ipnet::IpNet>().ok();
    let subnets = items(&row["IPAM"]["Config"]).filter_map(subnet);
    Network {
        id: text(&row["Id"]),
        name: text(&row["Name"]),
        driver: text(&row["Driver"]),
        subnets: subnets.map(|subnet| subnet.trunc()).collect(),
    }
}

/// Reads Compose's label, which lists `service:condition:restart` with commas between them.
fn dependencies(json: &Value, all: &[Value]) -> BTreeMap<String, bool> {
    let label =
        |json: &Value, name| text(&json["Config"]["Labels"][format!("com.docker.compose.{name}")]);
    let project = label(json, "project");
    let mut found = BTreeMap::new();
    for entry in label(json, "depends_on").split_terminator(',') {
        let (service, condition) = entry.split_once(':').unwrap_or((entry, ""));
        for other in all {
            if label(other, "project") == project && label(other, "service") == service {
                found.insert(text(&other["Id"]), condition.starts_with("service_healthy"));
            }
        }
    }
    found
}

fn container(json: &Value, all: &[Value]) -> Container {
    let host = &json["HostConfig"];
    let network = &json["NetworkSettings"];
    let mut container = Container {
        id: text(&json["Id"]),
        name: name(&json["Name"]),
        image: text(&json["Image"]),
        state: text(&json["State"]["Status"]),
        exit_code: json["State"]["ExitCode"].as_i64().unwrap_or_default(),
        depends_on: dependencies(json, all),
        auto_remove: host["AutoRemove"] == true,
        has_interfaces: items(&network["AttachedInterfaces"]).next().is_some(),
        ports: ports(&network["Ports"]),
        ..Container::default()
    };
    let is_young =
        started_at(json).is_some_and(|time| Timestamp::now().duration_since(time) < SETTLED);
    if container.state == "running" && json["RestartCount"] != 0 && is_young {
        container.state = "restarting".to_owned();
    }
    for point in items(&json["Mounts"]) {
        let is_volume = point["Type"] == "volume";
        if is_volume || point["Type"] == "bind" {
            let mount = Mount {
                is_volume,
                source: text(&point[if is_volume { "Name" } else { "Source" }]),
                is_writable: point["RW"] == true,
            };
            container.mounts.insert(text(&point["Destination"]), mount);
        }
    }
    // `--tmpfs` hides a volume at the same path.
    container
        .mounts
        .retain(|path, _| host["Tmpfs"][path].is_null());
    for (name, settings) in fields(&network["Networks"]) {
        let endpoint = Endpoint {
            ipv4: text(&settings["IPAddress"]),
            ipv6: text(&settings["GlobalIPv6Address"]),
        };
        container.has_fixed_address |= texts(&settings["IPAMConfig"])
            .values()
            .any(|ip| !ip.is_empty());
        container.networks.insert(name.clone(), endpoint);
    }
    for mode in ["NetworkMode", "PidMode", "IpcMode"] {
        container.joins.extend(
            text(&host[mode])
                .strip_prefix("container:")
                .map(str::to_owned),
        );
    }
    for link in items(&host["Links"]) {
        if let Ok((other, _)) = parse_link(&text(link))
            && matches!(host["NetworkMode"].as_str(), Some("default" | "bridge"))
        {
            container.joins.push(other.to_owned());
        }
    }
    container
}

/// Leaves out the IPv6 twin of a port on all addresses: Docker's versions differ in whether they
/// show it, and in its number.
fn ports(json: &Value) -> BTreeSet<Port> {
    let mut ports = BTreeSet::new();
    for (target, bindings) in fields(json) {
        let is_on_all = items(bindings).any(|binding| binding["HostIp"] == "0.0.0.0");
        for binding in items(bindings).filter(|binding| !is_on_all || binding["HostIp"] != "::") {
            ports.insert(Port {
                target: target.clone(),
                host_ip: text(&binding["HostIp"]),
                host_port: text(&binding["HostPort"]),
            });
        }
    }
    ports
}
