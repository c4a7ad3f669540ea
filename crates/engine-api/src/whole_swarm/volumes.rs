//! The volumes of all nodes.

use std::collections::BTreeMap;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::Method;
use encodings::percent;
use engine_types::volume::{CreateRequest, ListResponse, Volume};
use engine_types::{Error, Filters, Result};
use placement::compose::PROJECT;
use placement::index::Kind;
use placement::read_back::{MOVABLE, take_label};
use serde_json::{Value, json};
use swarm_node::NodeEngine;
use swarm_node::remote::{LONG_WAIT, create_volume, filters_parameter};

use super::find::{self, Need};
use super::listing::{self, Warnings};
use super::messages::{items, with_query};
use super::names::Naming;
use crate::backend::Api;
use crate::body::Json;
use crate::params::Params;
use crate::remote::Nodes;
use crate::reply::{Reply, created, no_content};
use crate::routing::{delete, get, post};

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
    let (parts, mut warnings) = listing::gather(&nodes, selected, &target).await?;
    let mut volumes = Vec::new();
    for (node, mut part) in parts {
        for warning in part["Warnings"].as_array().into_iter().flatten() {
            let text = warning.as_str().unwrap_or_default();
            warnings.0.push(format!("node {}: {text}", node.name));
        }
        for volume in items(&mut part, "/Volumes") {
            let has_short_name = take_label(volume, MOVABLE).is_some();
            if !has_short_name || naming != Naming::AsCreated {
                naming.name(&node, volume);
            }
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
    let node = match placement::split_name(&api.backend.cluster.engines()?, &volume.name) {
        (Some(node), name) => {
            volume.name = name.to_owned();
            if let Some(labels) = &mut volume.labels
                && labels.contains_key(PROJECT)
            {
                labels.insert(PINNED.to_owned(), "true".to_owned());
            }
            node
        }
        (None, _) => {
            volume
                .labels
                .get_or_insert_default()
                .insert(MOVABLE.into(), "true".into());
            choose_node(&api, &nodes, &volume).await?
        }
    };
    let mut made = create_volume(&nodes, &node.id, &volume).await?;
    take_label(&mut made, MOVABLE);
    Ok(listing::note_change(&api, &node)
        .await
        .attach(created(&made)?))
}

/// A new volume waits on this node for its first container. Those of a project wait together, because one container may need several.
async fn choose_node(api: &Api, nodes: &Nodes, volume: &CreateRequest) -> Result<NodeEngine> {
    let name = &volume.name;
    if !name.is_empty() {
        let search = find::search(api, nodes, Kind::Volume, name, Need::PossibleHolders).await?;
        if let Some(existing) = search.found.first() {
            return Ok(existing.node.clone());
        }
        let advise = |error| {
            Error::unavailable(format!("{error}. For a new, empty one, create NODE/{name}"))
        };
        search.check_complete().map_err(advise)?;
    }
    let mut candidates = api.backend.cluster.engines()?;
    candidates.retain(|node| node.problem.is_none() && node.availability == "active");
    let has_driver = |node: &NodeEngine| node.has_plugin("Volume", &volume.driver);
    if candidates.iter().any(has_driver) {
        candidates.retain(has_driver);
    }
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
            .ask_each::<ListResponse>(LONG_WAIT, candidates.clone(), Method::GET, &target)
            .await;
        if let Some((node, _)) = answers
            .found
            .into_iter()
            .find(|(_, part)| !part.volumes.iter().all(is_pinned))
        {
            return Ok(node);
        }
    }
    let none = || Error::unavailable(format!("no node is active: create NODE/{name}"));
    candidates.into_iter().next().ok_or_else(none)
}

fn is_pinned(volume: &Volume) -> bool {
    let labels = volume.labels.as_ref();
    labels.is_some_and(|labels| labels.contains_key(PINNED))
}

async fn inspect(State(api): State<Api>, nodes: Nodes, Path(name): Path<String>) -> Reply {
    let mut search = find::search(&api, &nodes, Kind::Volume, &name, Need::KnownHolders).await?;
    // Clients check that it exists, and each node may have a volume of a file server.
    let mut warnings = Warnings::default();
    if !search.found.is_empty() {
        warnings.0.extend(
            search
                .found
                .drain(1..)
                .map(|other| format!("node {} also has a volume {name}", other.node.name)),
        );
        warnings
            .0
            .extend(search.unknown.drain(..).map(|(_, reason)| reason));
    }
    let found = search.one()?;
    let mut volume: Value = nodes
        .ask(
            &found.node.id,
            Method::GET,
            &format!("/volumes/{}", percent::encode(&found.name)),
        )
        .await?;
    take_label(&mut volume, MOVABLE);
    warnings.reply(&volume)
}

async fn remove(
    State(api): State<Api>,
    nodes: Nodes,
    Path(name): Path<String>,
    params: Params,
    request: Request,
) -> Reply {
    let search = find::search(&api, &nodes, Kind::Volume, &name, Need::PossibleHolders).await?;
    if params.flag("force") && search.found.is_empty() && search.check_complete().is_ok() {
        return no_content();
    }
    let volume = search.one()?;
    let target = with_query(
        &format!("/volumes/{}", percent::encode(&volume.name)),
        request.uri(),
    );
    Ok(nodes.forward(&volume.node.id, &target, request).await?)
}
