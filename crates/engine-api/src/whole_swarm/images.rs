//! The images of all nodes. Where a name stands for different images, this manager's counts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use axum::Router;
use axum::extract::{Extension, Path, Request, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::IntoResponse as _;
use axum::routing::{get, post};
use engine_types::{Error, Result};
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use swarm_node::NodeEngine;
use tokio::time::timeout;

use super::find::silence;
use super::listing::{self, Parts, WORK_TIMEOUT, Warnings};
use super::messages::{Local, add, escape, items, lines, replace_parameter, set, target, text};
use crate::backend::Api;
use crate::body;
use crate::params::Params;
use crate::remote::{LISTING_TIMEOUT, Nodes, read_json};
use crate::reply::Reply;

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/images/json", get(list))
        .route("/images/create", post(pull))
        .route("/images/{*name}", get(by_name).post(by_name).delete(remove))
}

async fn list(State(api): State<Api>, nodes: Nodes, params: Params, uri: Uri) -> Reply {
    let mut filters = params.filters()?;
    let selected = listing::select(&api, &mut filters)?;
    let query = replace_parameter(&uri, "filters", &json!(filters.0).to_string());
    let (parts, warnings) =
        listing::gather(&nodes, selected, &format!("/images/json?{query}")).await?;
    let mut by_id = BTreeMap::new();
    for (_, mut part) in parts {
        for row in items(&mut part, "") {
            by_id
                .entry(text(row, "Id").to_owned())
                .and_modify(|first| merge(first, row))
                .or_insert_with(|| row.take());
        }
    }
    let mut images = Vec::from_iter(by_id.into_values());
    images.sort_by_key(|image| Reverse(image["Created"].as_i64()));
    warnings.reply(&images)
}

/// Adds the names and containers that the same image has on another node.
fn merge(image: &mut Value, other: &Value) {
    for key in ["RepoTags", "RepoDigests"] {
        let names = [&image[key], &other[key]]
            .into_iter()
            .filter_map(Value::as_array)
            .flatten();
        let mut names = Vec::from_iter(names.filter_map(Value::as_str).map(str::to_owned));
        names.sort();
        names.dedup();
        set(image, key, names);
    }
    // The number is -1 if it was not counted.
    if let Some(containers) = other["Containers"].as_u64() {
        add(image, json!({"Containers": containers}));
    }
}

/// Returns the nodes that have an image of this name or id, this manager first.
async fn holders(nodes: &Nodes, name: &str) -> Result<(Parts, Warnings)> {
    let answers = nodes
        .ask_all::<Value>(&format!("/images/{}/json", escape(name)))
        .await?;
    let mut holders = answers.found;
    holders.sort_by_key(|(node, _)| !node.is_own);
    // A name such as `db` on one node may be the beginning of an id on another.
    let prefix = format!("sha256:{}", name.trim_start_matches("sha256:"));
    let is_named = |(_, image): &(NodeEngine, Value)| !text(image, "Id").starts_with(&prefix);
    if holders.iter().any(is_named) {
        holders.retain(is_named);
    } else if holders
        .windows(2)
        .any(|pair| pair[0].1["Id"] != pair[1].1["Id"])
    {
        return Err(Error::invalid(format!(
            "several images have an id that begins with {name}"
        )));
    }
    Ok((holders, Warnings::unless_not_found(answers.failed)))
}

/// Sends `inspect`, `history`, `save` and `push` to a node that has the images.
async fn by_name(
    State(api): State<Api>,
    Extension(local): Extension<Local>,
    nodes: Nodes,
    Path(path): Path<String>,
    params: Params,
    request: Request,
) -> Reply {
    let names = match path.rsplit_once('/') {
        Some((name, "tag")) if request.method() == Method::POST => {
            return tag(local, &nodes, name, request).await;
        }
        Some((name, "push")) if params.optional("tag").is_some() => {
            vec![format!("{name}:{}", params.text("tag"))]
        }
        Some((name, "json" | "history" | "get")) => vec![name.to_owned()],
        _ => Vec::from_iter(params.all("names").map(str::to_owned)),
    };
    for name in names {
        if api.backend.engine.image_inspect(&name).await.is_err()
            && let Some((node, _)) = holders(&nodes, &name).await?.0.first()
        {
            return Ok(nodes
                .forward(&node.id, &target(request.uri()), request)
                .await?);
        }
    }
    Ok(local.answer(request).await)
}

async fn tag(local: Local, nodes: &Nodes, name: &str, request: Request) -> Reply {
    let (mut holders, warnings) = holders(nodes, name).await?;
    let Some(id) = holders.first().map(|(_, image)| image["Id"].clone()) else {
        return Ok(warnings.attach(local.answer(request).await));
    };
    holders.retain(|(_, image)| image["Id"] == id);
    let target = target(request.uri());
    listing::work(nodes, holders, Method::POST, &target).await?;
    Ok(warnings.attach(StatusCode::CREATED.into_response()))
}

async fn remove(
    Extension(local): Extension<Local>,
    nodes: Nodes,
    Path(name): Path<String>,
    request: Request,
) -> Reply {
    let (holders, warnings) = holders(&nodes, &name).await?;
    if holders.is_empty() {
        return Ok(warnings.attach(local.answer(request).await));
    }
    let target = target(request.uri());
    let mut steps = Vec::new();
    for (_, mut part) in listing::work(&nodes, holders, Method::DELETE, &target).await? {
        steps.extend(items(&mut part, "").iter_mut().map(Value::take));
    }
    let mut seen = BTreeSet::new();
    steps.retain(|step| seen.insert(step.to_string()));
    warnings.reply(&steps)
}

/// Pulls on all nodes. Shows this manager's progress, and one line for each other node.
async fn pull(
    State(api): State<Api>,
    Extension(local): Extension<Local>,
    nodes: Nodes,
    params: Params,
    request: Request,
) -> Reply {
    let target = target(request.uri());
    let mut credentials = HeaderMap::new();
    if let Some(value) = request.headers().get("x-registry-auth") {
        credentials.insert("x-registry-auth", value.clone());
    }
    let response = local.answer(request).await;
    if params.optional("fromImage").is_none() || !response.status().is_success() {
        return Ok(response);
    }
    let others = FuturesUnordered::new();
    for node in api
        .backend
        .cluster
        .engines()?
        .into_iter()
        .filter(|node| !node.is_own)
    {
        let nodes = nodes.clone();
        let target = target.clone();
        let mut request = Request::default();
        *request.method_mut() = Method::POST;
        request.headers_mut().clone_from(&credentials);
        others.push(async move {
            let pulled = timeout(WORK_TIMEOUT, pull_on(&nodes, &node, &target, request)).await;
            let status = match pulled.unwrap_or_else(|_| Err(silence(&node))) {
                Ok(status) => format!("{}: {status}", node.name),
                Err(error) => format!("WARNING: not pulled on {}: {error}", node.name),
            };
            json!({"status": status})
        });
    }
    Ok(body::json_lines(stream::select(lines(response), others)))
}

/// Returns the node's last message.
async fn pull_on(
    nodes: &Nodes,
    node: &NodeEngine,
    target: &str,
    request: Request,
) -> Result<String> {
    let awake = timeout(
        LISTING_TIMEOUT,
        nodes.ask::<Value>(&node.id, Method::GET, "/version"),
    );
    awake.await.map_err(|_| silence(node))??;
    let response = nodes.send(&node.id, target, request).await?;
    if !response.status().is_success() {
        return read_json(response).await;
    }
    let last = lines(response)
        .fold(Value::Null, |_, line| std::future::ready(line))
        .await;
    match text(&last, "status").strip_prefix("Status: ") {
        Some(status) => Ok(status.to_owned()),
        None => Err(Error::system(
            last["error"].as_str().unwrap_or("the answer broke off"),
        )),
    }
}
