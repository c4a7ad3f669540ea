//! The images of all nodes. Where a name stands for different images, this manager's counts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use axum::Router;
use axum::extract::{Extension, Path, Request, State};
use axum::http::{Method, StatusCode, Uri};
use axum::response::IntoResponse as _;
use encodings::percent;
use engine_types::{Error, ErrorKind, Result};
use placement::index::SHORT_ID;
use serde_json::{Value, json};
use swarm_node::NodeEngine;
use swarm_node::remote::{Answers, LONG_WAIT};

use super::image_users;
use super::listing::{self, Parts, Warnings};
use super::messages::{Local, add, items, replace_parameter, target, text};
use super::pull::{pull, secret};
use crate::backend::Api;
use crate::params::Params;
use crate::remote::Nodes;
use crate::reply::Reply;
use crate::routing::{delete, get, post};

const NAME_LISTS: [&str; 2] = ["RepoTags", "RepoDigests"];

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/images/json", get(list))
        .route("/images/create", post(pull))
        .route(
            "/images/{*name}",
            get(by_name).merge(post(by_name)).merge(delete(remove)),
        )
}

async fn list(State(api): State<Api>, nodes: Nodes, params: Params, uri: Uri) -> Reply {
    let mut filters = params.filters()?;
    let selected = listing::select(&api, &mut filters)?;
    let query = replace_parameter(&uri, "filters", &json!(filters.0).to_string());
    let target = format!("/images/json?{query}");
    let ((parts, warnings), skipped) = tokio::try_join!(
        listing::gather(&nodes, selected, &target),
        listing::not_dangling(&api, &nodes, "/images/json", &filters),
    )?;
    let mut by_id = BTreeMap::new();
    for (_, mut part) in parts {
        for row in items(&mut part, "") {
            by_id
                .entry(text(row, "Id").to_owned())
                .and_modify(|first| merge(first, row))
                .or_insert_with(|| row.take());
        }
    }
    by_id.retain(|id, _| !skipped.contains(id));
    let mut images = Vec::from_iter(by_id.into_values());
    for image in &mut images {
        for key in NAME_LISTS {
            if let Some(Value::Array(names)) = image.get_mut(key) {
                names.sort_by(|a, b| a.as_str().cmp(&b.as_str()));
                names.dedup();
            }
        }
    }
    images.sort_by_key(|image| Reverse(image["Created"].as_i64()));
    warnings.reply(&images)
}

/// Adds the names and containers that the same image has on another node.
fn merge(image: &mut Value, other: &Value) {
    for key in NAME_LISTS {
        add(image, json!({key: other[key]}));
    }
    // The number is -1 if it was not counted.
    if let Some(containers) = other["Containers"].as_u64() {
        add(image, json!({"Containers": containers}));
    }
}

/// Returns the nodes that have an image of this name or id, this manager first.
async fn holders(api: &Api, nodes: &Nodes, name: &str) -> Result<(Parts, Warnings)> {
    let all = api.backend.cluster.engines()?;
    let target = format!("/images/{}/json", percent::encode(name));
    let Answers { mut found, failed } = nodes
        .ask_each::<Value>(LONG_WAIT, all, Method::GET, &target)
        .await;
    found.sort_by_key(|(node, _)| !node.is_own);
    let digits = name.trim_start_matches("sha256:");
    let prefix = format!("sha256:{digits}");
    let has_id = |(_, image): &(NodeEngine, Value)| text(image, "Id").starts_with(&prefix);
    // A name such as `db` on one node may be the beginning of an id on another.
    let is_short = digits.len() < SHORT_ID;
    let is_id = found.iter().any(has_id) && (!is_short || found.iter().all(has_id));
    found.retain(|holder| has_id(holder) == is_id);
    if is_id && differ(&found) {
        return Err(Error::invalid(format!(
            "several images have an id that begins with {name}"
        )));
    }
    for (node, error) in &failed {
        let is_needed = node.is_own || is_id && is_short;
        if is_needed && node.is_offered && error.kind == ErrorKind::Unavailable {
            return Err(Error::unavailable(format!(
                "{error}, and may have an image {name}"
            )));
        }
    }
    Ok((found, Warnings::unless_not_found(failed)))
}

fn differ(holders: &Parts) -> bool {
    holders
        .windows(2)
        .any(|pair| pair[0].1["Id"] != pair[1].1["Id"])
}

/// Keeps the holders of this manager's image. If the manager has none, the others have to agree.
fn keep_one_image(name: &str, holders: &mut Parts) -> Result<()> {
    if let Some((_, own)) = holders.iter().find(|(node, _)| node.is_own) {
        let id = own["Id"].clone();
        holders.retain(|(_, image)| image["Id"] == id);
    }
    if differ(holders) {
        return Err(Error::conflict(format!(
            "{name} stands for different images on the nodes: use an id, or remove the others"
        )));
    }
    Ok(())
}

/// Returns a node that has all these images, or `None` if this manager is to answer.
async fn source(
    api: &Api,
    nodes: &Nodes,
    names: &[String],
    copies: bool,
) -> Result<Option<NodeEngine>> {
    let mut are_here = true;
    for name in names {
        are_here &= api.backend.engine.image_inspect(name).await.is_ok();
    }
    if are_here {
        return Ok(None);
    }
    let mut sources = api.backend.cluster.engines()?;
    for name in names {
        let (mut holders, _) = holders(api, nodes, name).await?;
        if holders.is_empty() {
            return Ok(None);
        }
        if copies {
            keep_one_image(name, &mut holders)?;
        }
        sources.retain(|source| holders.iter().any(|(node, _)| node.id == source.id));
    }
    if sources.is_empty() {
        return Err(Error::conflict(
            "no node has all these images: save them one by one",
        ));
    }
    Ok(sources.into_iter().next())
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
            return tag(&api, local, &nodes, name, request).await;
        }
        Some((name, "push")) if params.optional("tag").is_some() => {
            vec![format!("{name}:{}", params.text("tag"))]
        }
        Some((name, "json" | "history" | "get")) => vec![name.to_owned()],
        None if path == "get" => Vec::from_iter(params.all("names").map(str::to_owned)),
        _ => Vec::new(),
    };
    let copies = !path.ends_with("/json") && !path.ends_with("/history");
    match source(&api, &nodes, &names, copies).await? {
        // The registry password stays on this manager, so the image has to come here.
        Some(node) if !node.is_own && path.ends_with("/push") && secret(&request).is_some() => {
            for name in &names {
                let inspect = format!("/images/{name}/json");
                let image: Value = nodes.ask(&node.id, Method::GET, &inspect).await?;
                api.backend
                    .cluster
                    .fetch_image_from(&node.id, text(&image, "Id"), name)
                    .await?;
            }
            Ok(local.answer(request).await)
        }
        Some(node) => Ok(nodes
            .forward(&node.id, &target(request.uri()), request)
            .await?),
        None => Ok(local.answer(request).await),
    }
}

async fn tag(api: &Api, local: Local, nodes: &Nodes, name: &str, request: Request) -> Reply {
    let (mut holders, warnings) = holders(api, nodes, name).await?;
    if holders.is_empty() {
        return Ok(warnings.attach(local.answer(request).await));
    }
    keep_one_image(name, &mut holders)?;
    let target = target(request.uri());
    listing::work(nodes, holders, Method::POST, &target).await?;
    Ok(warnings.attach(StatusCode::CREATED.into_response()))
}

async fn remove(
    State(api): State<Api>,
    Extension(local): Extension<Local>,
    nodes: Nodes,
    Path(name): Path<String>,
    params: Params,
    request: Request,
) -> Reply {
    let (holders, warnings) = holders(&api, &nodes, &name).await?;
    if holders.is_empty() {
        return Ok(warnings.attach(local.answer(request).await));
    }
    let target = target(request.uri());
    image_users::check_removal(&api, &nodes, &name, params.flag("force"), &holders).await?;
    let mut steps = Vec::new();
    // This manager goes first, because it also refuses for the sake of services.
    let (own, others) = holders.into_iter().partition(|(node, _)| node.is_own);
    for holders in [own, others] {
        for (_, mut part) in listing::work(&nodes, holders, Method::DELETE, &target).await? {
            steps.extend(items(&mut part, "").iter_mut().map(Value::take));
        }
    }
    let mut seen = BTreeSet::new();
    steps.retain(|step| seen.insert(step.to_string()));
    warnings.reply(&steps)
}
