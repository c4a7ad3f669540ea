//! The networks that nodes share, and the local ones of each node.

use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, Path, Request, State};
use axum::http::request::Parts;
use encodings::percent;
use engine_types::network::{ConnectOptions, CreateOptions, CreateRequest, DisconnectOptions};
use engine_types::{Error, ErrorKind, Result};
use placement::index::{Kind, SHORT_ID};
use placement::read_back::{REQUESTED_DRIVER_LABEL, take_label};
use serde_json::{Map, Value};
use swarm_node::NodeEngine;
use swarm_node::remote::{filters_parameter, post_json, read_json};
use tokio::time::{Instant, sleep};

use super::find::{self, Need};
use super::listing::{self, Warnings};
use super::messages::{Local, items, set, text, with_query};
use super::names::Naming;
use crate::backend::Api;
use crate::body::{self, Json};
use crate::params::Params;
use crate::remote::Nodes;
use crate::reply::{Reply, no_content, page_not_found};
use crate::routing::{delete, get, post};

/// How long the managers may take to hear that a network's last container has gone.
const DETACH_TIMEOUT: Duration = Duration::from_secs(10);

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/networks", get(list))
        .route("/networks/", get(list))
        .route("/networks/create", post(create))
        .route(
            "/networks/{*name}",
            get(inspect)
                .merge(post(connect_or_disconnect))
                .merge(delete(remove)),
        )
}

async fn list(State(api): State<Api>, nodes: Nodes, naming: Naming, params: Params) -> Reply {
    let mut filters = params.filters()?;
    let selected = listing::select(&api, &mut filters)?;
    let target = format!("/networks?{}", filters_parameter(&filters));
    let ((mut parts, warnings), mut skipped) = tokio::try_join!(
        listing::gather(&nodes, selected, &target),
        listing::not_dangling(&api, &nodes, "/networks", &filters),
    )?;
    parts.sort_by_key(|(node, _)| !node.is_own);
    // Other nodes keep a removed network for a moment, so the manager's list counts.
    let has_all_shared =
        filters.get("dangling").is_empty() && parts.iter().any(|(node, _)| node.is_own);
    let mut networks = Vec::new();
    for (node, mut part) in parts {
        for row in items(&mut part, "") {
            take_label(row, REQUESTED_DRIVER_LABEL);
            let is_local = row["Scope"] == "local";
            let is_copy = row["Scope"] == "swarm" && has_all_shared && !node.is_own;
            if is_local {
                naming.name(&node, row);
            }
            // Compose refuses an external network whose name is listed twice.
            let key = text(row, if is_local { "Name" } else { "Id" });
            if !is_copy && skipped.insert(key.to_owned()) {
                networks.push(row.take());
            }
        }
    }
    warnings.reply(&networks)
}

async fn create(
    State(api): State<Api>,
    Extension(local): Extension<Local>,
    nodes: Nodes,
    parts: Parts,
    Json(mut network): Json<CreateRequest>,
) -> Reply {
    if let (Some(node), name) =
        placement::split_name(&api.backend.cluster.engines()?, &network.name)
    {
        network.name = name.to_owned();
        return Ok(nodes
            .forward(&node.id, "/networks/create", post_json(&network)?)
            .await?);
    }
    if let Some((node, _)) = network.name.split_once('/') {
        return Err(Error::not_found(format!("node {node} not found")).into());
    }
    let options = &mut network.create_options;
    if spans_nodes(options) {
        let requested = std::mem::replace(&mut options.driver, "overlay".into());
        if requested != "overlay" {
            options
                .labels
                .get_or_insert_default()
                .insert(REQUESTED_DRIVER_LABEL.into(), requested);
        }
        options.attachable = true;
    }
    Ok(local
        .answer(Request::from_parts(parts, post_json(&network)?.into_body()))
        .await)
}

/// Returns false if the request asks for something that an attachable overlay is not.
fn spans_nodes(network: &CreateOptions) -> bool {
    let mut options = network.options.iter().flatten();
    let mut labels = network.labels.iter().flatten();
    let needs_bridge = !network.scope.is_empty()
        || network
            .config_from
            .as_ref()
            .is_some_and(|from| !from.network.is_empty())
        || options.any(|(key, _)| key.starts_with("com.docker.network.bridge."));
    let is_of_stack = labels.any(|(key, _)| key == "com.docker.stack.namespace");
    let fits = match network.driver.as_str() {
        "" | "bridge" => !needs_bridge,
        driver => driver == "overlay",
    };
    fits && !network.ingress && !network.config_only && !is_of_stack
}

enum Place {
    /// The network with this id spans nodes.
    Shared(String),
    /// `bridge`, `host` and `none` stand for those of this manager.
    Predefined,
    Node(Box<find::Found>),
}

async fn locate(
    api: &Api,
    nodes: &Nodes,
    reference: &str,
    scope: &str,
    need: Need,
) -> Result<Place> {
    if matches!(reference, "bridge" | "host" | "none") {
        return Ok(Place::Predefined);
    }
    let known = api.backend.networks.inspect(reference, false, scope).await;
    if !matches!(scope, "" | "local") {
        return Ok(Place::Shared(known?.id));
    }
    let shared = match known {
        Ok(network) if network.scope != "local" => Some(network),
        Err(error) if error.kind != ErrorKind::NotFound => return Err(error),
        _ => None,
    };
    if let Some(shared) = &shared
        && (shared.name == reference || reference.len() >= SHORT_ID)
    {
        return Ok(Place::Shared(shared.id.clone()));
    }
    let search = find::search(api, nodes, Kind::Network, reference, need).await?;
    search.check_complete()?;
    match shared {
        Some(shared) if search.found.is_empty() => Ok(Place::Shared(shared.id)),
        _ => Ok(Place::Node(Box::new(search.one()?))),
    }
}

async fn inspect(
    State(api): State<Api>,
    Extension(local): Extension<Local>,
    nodes: Nodes,
    Path(reference): Path<String>,
    params: Params,
    request: Request,
) -> Reply {
    let id = match locate(
        &api,
        &nodes,
        &reference,
        params.text("scope"),
        Need::KnownHolders,
    )
    .await?
    {
        Place::Shared(id) => id,
        Place::Predefined => return Ok(local.answer(request).await),
        Place::Node(found) => return forward(&nodes, &found, request).await,
    };
    let mut network: Value = read_json(local.answer(request).await).await?;
    if let Some(driver) = take_label(&mut network, REQUESTED_DRIVER_LABEL)
        && !driver.is_empty()
    {
        set(&mut network, "Driver", driver);
    }
    let (containers, warnings) = containers(&nodes, &id).await?;
    set(&mut network, "Containers", containers);
    warnings.reply(&network)
}

/// Returns the containers on a shared network. The nodes' load balancers are left out: they stay for
/// a moment after the last container, and Compose would take the network to be in use.
async fn containers(nodes: &Nodes, id: &str) -> Result<(Map<String, Value>, Warnings)> {
    let answers = nodes.ask_all::<Value>(&format!("/networks/{id}")).await?;
    let mut containers = Map::new();
    for (_, network) in answers.found {
        containers.extend(
            network["Containers"]
                .as_object()
                .cloned()
                .unwrap_or_default(),
        );
    }
    containers.retain(|id, _| id.bytes().all(|byte| byte.is_ascii_hexdigit()));
    Ok((containers, Warnings::unless_not_found(answers.failed)))
}

async fn remove(
    State(api): State<Api>,
    Extension(local): Extension<Local>,
    nodes: Nodes,
    Path(reference): Path<String>,
    request: Request,
) -> Reply {
    let id = match locate(&api, &nodes, &reference, "", Need::PossibleHolders).await? {
        Place::Shared(id) => id,
        Place::Predefined => return Ok(local.answer(request).await),
        Place::Node(found) => return forward(&nodes, &found, request).await,
    };
    let deadline = Instant::now() + DETACH_TIMEOUT;
    while Instant::now() < deadline && api.backend.cluster.has_attachments(&id).await? {
        let (containers, _) = containers(&nodes, &id).await?;
        if !containers.is_empty() {
            let names = Vec::from_iter(containers.values().map(|row| text(row, "Name"))).join(", ");
            let message = format!("network {reference} has active endpoints ({names})");
            return Err(Error::forbidden(message).into());
        }
        sleep(Duration::from_millis(200)).await;
    }
    api.backend.networks.remove(&id).await?;
    no_content()
}

async fn forward(nodes: &Nodes, network: &find::Found, request: Request) -> Reply {
    let target = with_query(&format!("/networks/{}", network.id), request.uri());
    Ok(nodes.forward(&network.node.id, &target, request).await?)
}

/// Goes to the container's node, which also resolves the network's name.
async fn connect_or_disconnect(
    State(api): State<Api>,
    nodes: Nodes,
    Path(path): Path<String>,
    request: Request,
) -> Reply {
    let (network, action) = path.rsplit_once('/').unwrap_or_default();
    let node: NodeEngine;
    let request = match action {
        "connect" => {
            let mut options: ConnectOptions = body::read_json(request).await?;
            (node, options.container) = find::container(&api, &nodes, &options.container).await?;
            post_json(&options)?
        }
        "disconnect" => {
            let mut options: DisconnectOptions = body::read_json(request).await?;
            (node, options.container) = find::container(&api, &nodes, &options.container).await?;
            post_json(&options)?
        }
        _ => return Ok(page_not_found()),
    };
    let (named, name) = placement::split_name(&api.backend.cluster.engines()?, network);
    if named.is_some_and(|named| named.id != node.id) {
        let message = format!(
            "network {network} is not on the container's node, {}",
            node.name
        );
        return Err(Error::invalid(message).into());
    }
    let target = format!("/networks/{}/{action}", percent::encode(name));
    Ok(nodes.forward(&node.id, &target, request).await?)
}
