//! The volumes of all nodes.

use std::collections::BTreeMap;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::Method;
use engine_types::volume::CreateRequest;
use engine_types::{Error, Filters, Result};
use serde_json::{Value, json};
use swarm_node::NodeEngine;

use super::find::{self, Kind, LONG_WAIT, Need};
use super::listing;
use super::messages::{escape, filters_parameter, items, post_json, with_query};
use super::names::{self, Naming};
use crate::backend::Api;
use crate::body::Json;
use crate::params::Params;
use crate::remote::Nodes;
use crate::reply::{Reply, no_content};
use crate::routing::{delete, get, post};

const PROJECT: &str = "com.docker.compose.project";
/// Marks a project's volume whose node the user chose. The project's other volumes do not follow it.
const PINNED: &str = "pontoon.pinned";

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/volumes", get(list))
        .route("/volumes/create", post(create))
        .route("/volumes/{*name}", get(inspect).merge(delete(remove)))
}

async fn list(State(api): State<Api>, nodes: Nodes, naming: Naming, params: Params) -> Reply {
    let mut filters = params.filters()?;
    let selected = listing::select(&api, &mut filters)?;
    let target = format!("/volumes?{}", filters_parameter(&filters));
    let (parts, warnings) = listing::gather(&nodes, selected, &target).await?;
    let mut volumes = Vec::new();
    for (node, mut part) in parts {
        for volume in items(&mut part, "/Volumes") {
            naming.name(&node, volume);
            volumes.push(volume.take());
        }
    }
    warnings.reply(&json!({"Volumes": volumes, "Warnings": warnings.0}))
}

async fn create(
    State(api): State<Api>,
    nodes: Nodes,
    Json(mut volume): Json<CreateRequest>,
) -> Reply {
    let node = match names::split(&api.backend.cluster.engines()?, &volume.name) {
        (Some(node), name) => {
            volume.name = name.to_owned();
            if let Some(labels) = &mut volume.labels
                && labels.contains_key(PROJECT)
            {
                labels.insert(PINNED.to_owned(), "true".to_owned());
            }
            node
        }
        (None, _) => choose_node(&api, &nodes, &volume).await?,
    };
    Ok(nodes
        .forward(&node.id, "/volumes/create", post_json(&volume)?)
        .await?)
}

/// New volumes are not spread, because a container can only mount those of one node.
async fn choose_node(api: &Api, nodes: &Nodes, volume: &CreateRequest) -> Result<NodeEngine> {
    let name = &volume.name;
    if !name.is_empty() {
        let search = find::search(api, nodes, Kind::Volume, name, Need::AllNodes).await?;
        if let Some(existing) = search.found.first() {
            return Ok(existing.node.clone());
        }
        let advise = |error| {
            Error::unavailable(format!("{error}: for a new, empty one, create NODE/{name}"))
        };
        search.check_complete().map_err(advise)?;
    }
    let mut candidates = api.backend.cluster.engines()?;
    candidates.retain(|node| node.problem.is_none() && node.availability == "active");
    candidates.sort_by_key(|node| !node.is_own);
    if let Some(project) = volume
        .labels
        .as_ref()
        .and_then(|labels| labels.get(PROJECT))
    {
        let label = ("label".to_owned(), vec![format!("{PROJECT}={project}")]);
        let target = format!(
            "/volumes?{}",
            filters_parameter(&Filters(BTreeMap::from([label])))
        );
        let answers = nodes
            .ask_each::<Value>(LONG_WAIT, candidates.clone(), Method::GET, &target)
            .await;
        if let Some((node, _)) = answers
            .found
            .into_iter()
            .find(|(_, part)| has_unpinned(&part["Volumes"]))
        {
            return Ok(node);
        }
    }
    let none = || Error::unavailable(format!("no node is active: create NODE/{name}"));
    candidates.into_iter().next().ok_or_else(none)
}

fn has_unpinned(volumes: &Value) -> bool {
    let mut volumes = volumes.as_array().into_iter().flatten();
    volumes.any(|volume| volume["Labels"][PINNED].is_null())
}

async fn inspect(
    State(api): State<Api>,
    nodes: Nodes,
    naming: Naming,
    Path(name): Path<String>,
    request: Request,
) -> Reply {
    let mut search = find::search(&api, &nodes, Kind::Volume, &name, Need::KnownHolders).await?;
    // Compose only checks that it exists, and each node may have a volume of a file server.
    if naming == Naming::Short {
        search.found.truncate(1);
    }
    forward(&nodes, search.one()?, request).await
}

async fn remove(
    State(api): State<Api>,
    nodes: Nodes,
    Path(name): Path<String>,
    params: Params,
    request: Request,
) -> Reply {
    let search = find::search(&api, &nodes, Kind::Volume, &name, Need::AllNodes).await?;
    if params.flag("force") && search.found.is_empty() && search.unknown.is_empty() {
        return no_content();
    }
    forward(&nodes, search.one()?, request).await
}

async fn forward(nodes: &Nodes, volume: find::Found, request: Request) -> Reply {
    let target = with_query(&format!("/volumes/{}", escape(&volume.name)), request.uri());
    Ok(nodes.forward(&volume.node.id, &target, request).await?)
}
