//! `/pontoon/inventory`: tells a manager what it has to know of this node to place a container.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, UdpSocket};

use axum::Router;
use axum::extract::State;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use engine::Engine;
use engine_types::container::HostConfig;
use engine_types::{Error, ErrorKind, Filters, PortMap, Result};
use serde::{Deserialize, Serialize};
use swarm_node::placement::{HostPorts, Usage};

use crate::backend::Api;
use crate::client::FromManager;
use crate::params::Params;
use crate::reply::{Reply, ok};
use crate::routing::get;

pub type Labels = BTreeMap<String, String>;

/// The things that a new container needs.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Question {
    pub image: String,
    pub platform: String,
    pub wants_image_names: bool,
    pub volumes: BTreeSet<String>,
    pub networks: BTreeSet<String>,
    pub paths: BTreeSet<String>,
    pub addresses: BTreeSet<IpAddr>,
}

impl Question {
    pub fn target(&self) -> Result<String> {
        let json = serde_json::to_vec(self).map_err(Error::system)?;
        let question = BASE64_URL_SAFE_NO_PAD.encode(json);
        Ok(format!("/pontoon/inventory?question={question}"))
    }
}

/// A node's containers, and the things of a [`Question`] that it has.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    pub containers: Vec<Container>,
    /// The labels that the first Swarm gave to every node.
    pub labels: Labels,
    pub image: Option<Image>,
    pub image_names: Vec<String>,
    /// Whether each volume keeps its data on this node.
    pub volumes: BTreeMap<String, bool>,
    /// The names of local networks, by the reference in the question.
    pub networks: BTreeMap<String, String>,
    pub paths: BTreeSet<String>,
    pub addresses: BTreeSet<IpAddr>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Container {
    pub id: String,
    pub name: String,
    pub labels: Labels,
    /// `None` if it has exited, or belongs to a task, which the manager counts itself.
    pub usage: Option<Usage>,
}

#[derive(Serialize, Deserialize)]
pub struct Image {
    pub id: String,
    pub architecture: String,
}

pub fn routes() -> Router<Api> {
    Router::new().route("/pontoon/inventory", get(inventory))
}

async fn inventory(State(api): State<Api>, _: FromManager, params: Params) -> Reply {
    let json = BASE64_URL_SAFE_NO_PAD
        .decode(params.text("question"))
        .map_err(Error::invalid)?;
    let question: Question = serde_json::from_slice(&json).map_err(Error::invalid)?;
    let engine = &api.backend.engine;
    let system = api.backend.system.load_full();
    let mut found = Inventory {
        containers: containers(engine).await?,
        labels: Labels::from([
            ("kernelversion".into(), system.kernel.clone()),
            ("operatingsystem".into(), system.operating_system.clone()),
            ("ostype".into(), "linux".into()),
            (
                "storagedriver".into(),
                system.settings.storage_driver.clone(),
            ),
        ]),
        addresses: question.addresses.clone(),
        ..image_and_paths(engine, &question).await
    };
    found
        .addresses
        .retain(|address| UdpSocket::bind((*address, 0)).is_ok());
    if question.wants_image_names {
        found.image_names = image_names(engine).await?;
    }
    for name in question.volumes {
        let volume = match engine.volume(&name).await {
            Err(error) if error.kind == ErrorKind::NotFound => continue,
            volume => volume?,
        };
        let kind = volume.options.unwrap_or_default().remove("type");
        let is_remote = matches!(kind.as_deref(), Some("nfs" | "nfs4" | "cifs"));
        found
            .volumes
            .insert(name, volume.scope != "global" && !is_remote);
    }
    for reference in question.networks {
        if let Ok(network) = api
            .backend
            .networks
            .inspect(&reference, false, "local")
            .await
        {
            found.networks.insert(reference, network.name);
        }
    }
    ok(&found)
}

pub async fn image_and_paths(engine: &Engine, question: &Question) -> Inventory {
    let mut paths = BTreeSet::new();
    for path in &question.paths {
        if tokio::fs::metadata(path).await.is_ok() {
            paths.insert(path.clone());
        }
    }
    Inventory {
        image: image(engine, question).await.ok(),
        paths,
        ..Inventory::default()
    }
}

async fn image(engine: &Engine, question: &Question) -> Result<Image> {
    engine.image_check_platform(&question.image, &question.platform)?;
    let image = engine.image_inspect(&question.image).await?;
    Ok(Image {
        id: image.id,
        architecture: image.architecture,
    })
}

/// Returns the ids of all images, and their names with and without the tag.
async fn image_names(engine: &Engine) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for image in engine.images(false, &Filters::default()).await? {
        for tag in image.repo_tags.into_iter().flatten() {
            names.extend(tag.rsplit_once(':').map(|(name, _)| name.to_owned()));
            names.push(tag);
        }
        names.push(engine_types::id::short(&image.id).to_owned());
        names.push(image.id);
    }
    Ok(names)
}

async fn containers(engine: &Engine) -> Result<Vec<Container>> {
    let mut containers = Vec::new();
    for row in engine.list(true, None, false, &Filters::default()).await? {
        // It may have been removed meanwhile.
        let Ok(details) = engine.inspect(&row.id, false).await else {
            continue;
        };
        let labels = row.labels.unwrap_or_default();
        let mut host = details.base.host_config.unwrap_or_default();
        // These include the ports that the engine has chosen.
        let published = details
            .network_settings
            .and_then(|settings| settings.base.ports);
        if matches!(row.state.as_str(), "running" | "paused") {
            host.port_bindings = published.map(PortMap::from_iter);
        }
        let counts = !matches!(row.state.as_str(), "exited" | "dead" | "removing")
            && !labels.contains_key("com.docker.swarm.task.id");
        containers.push(Container {
            id: row.id,
            name: details.base.name.trim_start_matches('/').to_owned(),
            usage: counts.then(|| usage(&host, &labels)),
            labels,
        });
    }
    Ok(containers)
}

/// Returns what a container takes. As in the first Swarm, its limits count as reservations.
pub fn usage(host: &HostConfig, labels: &Labels) -> Usage {
    let mut ports = Vec::new();
    for range in host.port_bindings.iter().flat_map(PortMap::ranges) {
        for binding in range.value.iter().flatten() {
            let Some(first @ 1..) = binding.exact() else {
                continue;
            };
            let address = binding.host_ip.parse::<IpAddr>().ok();
            ports.push(HostPorts {
                address: address.filter(|address| !address.is_unspecified()),
                protocol: range.rest.trim_start_matches('/').to_ascii_lowercase(),
                numbers: first..=first.saturating_add(range.count.saturating_sub(1)),
            });
        }
    }
    let project = labels.get("com.docker.compose.project");
    let service = project.zip(labels.get("com.docker.compose.service"));
    let group = service.map(|(project, service)| format!("{project}/{service}"));
    Usage {
        group: group.unwrap_or_default(),
        nano_cpus: host.resources.nano_cpus,
        memory: host.resources.memory.max(host.resources.memory_reservation),
        ports,
    }
}
