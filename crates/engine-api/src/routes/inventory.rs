//! `/pontoon/inventory`: tells a manager what it has to know of this node to place a container.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use engine::Engine;
use engine_types::volume::{CreateRequest, Volume};
use engine_types::{Error, ErrorKind, Filters, Result};
use placement::Usage;
use placement::inventory::{Container, Image, Inventory, Labels, Question};
use placement::read_back::MOVABLE;
use tokio::time::{Instant, timeout_at};

use crate::backend::Api;
use crate::client::FromManager;
use crate::params::Params;
use crate::reply::{Reply, ok};
use crate::routing::get;

/// How long a manager's question waits for volume plugins. A silent one must not make the whole node look absent.
pub(super) const PLUGIN_SEARCH: Duration = Duration::from_secs(3);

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
    add_containers(engine, &question, &mut found).await?;
    if question.wants_image_names {
        found.image_names = image_names(engine).await?;
    }
    let search_end = Instant::now() + PLUGIN_SEARCH;
    for name in question.volumes {
        let volume = if engine.has_volume_record(&name)? {
            engine.volume(&name).await
        } else if let Ok(volume) = timeout_at(search_end, engine.volume(&name)).await {
            // A plugin that is away on one node must not stop every new volume of the swarm. That node refuses it itself.
            if volume
                .as_ref()
                .is_err_and(|error| error.kind == ErrorKind::Unavailable)
            {
                continue;
            }
            volume
        } else {
            continue;
        };
        let volume = match volume {
            Err(error) if error.kind == ErrorKind::NotFound => continue,
            volume => volume?,
        };
        if is_movable(engine, &volume).await? {
            let request = CreateRequest {
                name: name.clone(),
                labels: volume.labels,
                driver_opts: volume.options.clone(),
                ..CreateRequest::default()
            };
            found.movable_volumes.insert(name.clone(), request);
        }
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

/// Whether a new volume on another node would be the same.
async fn is_movable(engine: &Engine, volume: &Volume) -> Result<bool> {
    let options = volume.options.clone().unwrap_or_default();
    let has_no_disk = matches!(
        options.get("type").map(String::as_str),
        Some("nfs" | "nfs4" | "cifs" | "tmpfs")
    );
    let is_plain = volume
        .labels
        .as_ref()
        .is_some_and(|labels| labels.contains_key(MOVABLE))
        && volume.driver == "local"
        && (options.is_empty() || has_no_disk);
    if !is_plain {
        return Ok(false);
    }
    let users = Filters(BTreeMap::from([(
        "volume".into(),
        vec![volume.name.clone()],
    )]));
    let is_unused = engine.list(true, None, false, &users).await?.is_empty();
    let folder = tokio::fs::metadata(&volume.mountpoint).await;
    let is_as_created = folder.is_ok_and(|folder| {
        folder.uid() == 0 && folder.gid() == 0 && folder.mode() & 0o7777 == 0o755
    });
    Ok(is_unused && is_as_created && is_empty_folder(&volume.mountpoint).await)
}

async fn is_empty_folder(path: &str) -> bool {
    match tokio::fs::read_dir(path).await {
        Ok(mut entries) => matches!(entries.next_entry().await, Ok(None)),
        Err(_) => false,
    }
}

pub async fn image_and_paths(engine: &Engine, question: &Question) -> Inventory {
    let mut found = Inventory {
        image: image(engine, question).await.ok(),
        ..Inventory::default()
    };
    for path in &question.paths {
        let Ok(source) = tokio::fs::metadata(path).await else {
            continue;
        };
        found.paths.insert(path.clone());
        if !source.is_file() && !source.is_dir() {
            found.special_paths.insert(path.clone());
        } else if is_empty_folder(path).await {
            found.empty_paths.insert(path.clone());
        }
    }
    found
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
            names.push(image_name::repository(&tag).to_owned());
            names.push(tag);
        }
        names.push(engine_types::id::short(&image.id).to_owned());
        names.push(image.id);
    }
    Ok(names)
}

async fn add_containers(engine: &Engine, question: &Question, found: &mut Inventory) -> Result<()> {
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
            host.port_bindings = published;
        }
        let counts = !matches!(row.state.as_str(), "exited" | "dead" | "removing")
            && !labels.contains_key("com.docker.swarm.task.id");
        for mount in details.mounts.iter().flatten() {
            if question.paths.contains(&mount.source) {
                found.expect_path(&mount.source);
            }
        }
        found.containers.push(Container {
            id: row.id,
            name: details.base.name.trim_start_matches('/').to_owned(),
            usage: counts.then(|| Usage::of(&host, &labels)),
            labels,
        });
    }
    Ok(())
}
