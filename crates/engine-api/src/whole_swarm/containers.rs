//! Passes a request about one container on to its node.

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{Method, Uri};
use encodings::percent;
use engine_types::{Error, Result};
use futures_util::StreamExt as _;
use placement::index::Kind;
use serde_json::{Value, json};
use swarm_node::NodeEngine;
use swarm_node::remote::lines;

use super::container_list::show_address;
use super::find::{self, Need};
use super::listing;
use super::messages::{items, replace_parameter, set, text, with_query};
use super::names::Naming;
use crate::backend::Api;
use crate::body;
use crate::params::Params;
use crate::remote::{Nodes, inspect_task};
use crate::reply::{Reply, ok};
use crate::routing::{any, delete, get, post};

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/commit", post(commit))
        .route("/containers/{id}", delete(remove))
        .route("/containers/{id}/json", get(inspect))
        .route("/containers/{id}/rename", post(rename))
        .route("/containers/{id}/stats", get(stats))
        .route("/containers/{id}/{*action}", any(act))
        .route("/pontoon/explain", get(explain))
}

/// Returns a container's node and its path there. Also takes a link's name, `parent/alias`.
async fn locate(
    api: &Api,
    nodes: &Nodes,
    reference: &str,
    need: Need,
) -> Result<(find::Found, String)> {
    let (_, name) = placement::split_name(&api.backend.cluster.engines()?, reference);
    let alias = name.find('/').map_or("", |slash| &name[slash..]);
    let parent = reference.trim_suffix(alias);
    let found = find::search(api, nodes, Kind::Container, parent, need)
        .await?
        .one()?;
    let first = if alias.is_empty() {
        &found.id
    } else {
        &found.name
    };
    let path = format!(
        "/containers/{}{}",
        percent::encode(first),
        percent::encode(alias)
    );
    Ok((found, path))
}

async fn act(
    State(api): State<Api>,
    nodes: Nodes,
    Path((mut reference, mut action)): Path<(String, String)>,
    request: Request,
) -> Reply {
    if let Some(name) = action.strip_suffix("/attach/ws") {
        reference = format!("{reference}/{name}");
        action = "attach/ws".into();
    }
    if action != "attach/ws" {
        action = percent::encode(&action);
    }
    let (found, mut path) = locate(&api, &nodes, &reference, Need::KnownHolders).await?;
    // The errors of `docker cp` name the container as the request does.
    if action == "archive" && reference == found.name {
        path = format!("/containers/{}", percent::encode(&reference));
    }
    let target = with_query(&format!("{path}/{action}"), request.uri());
    if action == "exec" {
        return nodes.create_exec(&found.node.id, &target, request).await;
    }
    Ok(nodes.forward(&found.node.id, &target, request).await?)
}

async fn inspect(
    State(api): State<Api>,
    nodes: Nodes,
    Path(reference): Path<String>,
    uri: Uri,
) -> Reply {
    let details = details(&api, &nodes, &reference, &uri);
    if let Some(container) = api.backend.cluster.task_container(&reference)?
        && let Some(task) = container.inspected_task(&reference)?
    {
        return inspect_task(task, details.await?);
    }
    ok(&details.await?)
}

async fn details(api: &Api, nodes: &Nodes, reference: &str, uri: &Uri) -> Result<Value> {
    let (found, path) = locate(api, nodes, reference, Need::KnownHolders).await?;
    let NodeEngine {
        id, name, address, ..
    } = &found.node;
    let target = with_query(&format!("{path}/json"), uri);
    let mut container: Value = nodes.ask(id, Method::GET, &target).await?;
    placement::read_back::container(&mut container);
    let ports = container
        .pointer_mut("/NetworkSettings/Ports")
        .and_then(Value::as_object_mut);
    for bindings in ports
        .into_iter()
        .flat_map(|ports| ports.values_mut())
        .filter_map(Value::as_array_mut)
    {
        show_address(&found.node, bindings, "HostIp");
        // A client would look for these on this manager.
        if !found.node.is_own && bindings.iter().any(|binding| binding["HostIp"] == *address) {
            bindings.retain(|binding| !matches!(text(binding, "HostIp"), "::" | "0.0.0.0"));
        }
    }
    for exec in items(&mut container, "/ExecIDs") {
        *exec = format!("{}@{id}", exec.as_str().unwrap_or_default()).into();
    }
    set(
        &mut container,
        "Node",
        json!({"ID": id, "Name": name, "IP": address}),
    );
    Ok(container)
}

async fn stats(
    State(api): State<Api>,
    nodes: Nodes,
    naming: Naming,
    Path(reference): Path<String>,
    request: Request,
) -> Reply {
    let (node, id) = find::container(&api, &nodes, &reference).await?;
    let target = with_query(&format!("/containers/{id}/stats"), request.uri());
    let response = nodes.forward(&node.id, &target, request).await?;
    if !response.status().is_success() || naming == Naming::Short {
        return Ok(response);
    }
    let samples = lines(response).map(move |mut sample| {
        let name = format!("/{}{}", node.name, text(&sample, "name"));
        set(&mut sample, "name", name);
        sample
    });
    Ok(body::json_lines(
        samples.take_until(api.stop.cancelled_owned()),
    ))
}

async fn remove(
    State(api): State<Api>,
    nodes: Nodes,
    Path(reference): Path<String>,
    request: Request,
) -> Reply {
    let (found, path) = locate(&api, &nodes, &reference, Need::PossibleHolders).await?;
    let target = with_query(&path, request.uri());
    Ok(nodes.forward(&found.node.id, &target, request).await?)
}

async fn rename(
    State(api): State<Api>,
    nodes: Nodes,
    Path(reference): Path<String>,
    params: Params,
    request: Request,
) -> Reply {
    let (found, path) = locate(&api, &nodes, &reference, Need::KnownHolders).await?;
    let (named, name) = placement::split_name(&api.backend.cluster.engines()?, params.text("name"));
    if named.is_some_and(|named| named.id != found.node.id) {
        return Err(Error::invalid("a container cannot move to another node").into());
    }
    let name = name.trim_start_matches('/');
    static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    // A node that hangs in a rename must not stop those on other nodes for good.
    let _lock = tokio::time::timeout(swarm_node::remote::LONG_WAIT, ONE_AT_A_TIME.lock()).await;
    let mut holders = find::search(&api, &nodes, Kind::Container, name, Need::KnownHolders).await?;
    holders
        .found
        .retain(|other| other.name == name && other.node.id != found.node.id);
    if let Some(other) = holders.found.first() {
        return Err(placement::name_conflict(name, &other.id, &other.node).into());
    }
    holders.check_complete()?;
    let target = format!("{path}/rename?name={}", percent::encode(name));
    let response = nodes.forward(&found.node.id, &target, request).await?;
    Ok(listing::note_change(&api, &found.node)
        .await
        .attach(response))
}

/// Takes the containers of all nodes. What is no container's name is left to the first one's resolver.
async fn explain(State(api): State<Api>, nodes: Nodes, params: Params) -> Reply {
    let (from, to) = (params.required("from")?, params.required("to")?);
    let target = find::search(&api, &nodes, Kind::Container, to, Need::KnownHolders).await;
    let target = target.and_then(find::Search::one);
    let to = target.as_ref().map_or(to, |found| &found.name);
    let (node, from) = match params.optional("node") {
        Some(node) => (node.to_owned(), from.to_owned()),
        None => {
            let (node, id) = find::container(&api, &nodes, from).await?;
            (node.id, id)
        }
    };
    let port = params.optional("port");
    ok(&api.backend.cluster.explain(&node, &from, to, port).await?)
}

async fn commit(State(api): State<Api>, nodes: Nodes, params: Params, request: Request) -> Reply {
    let (node, id) = find::container(&api, &nodes, params.text("container")).await?;
    let target = format!(
        "/commit?{}",
        replace_parameter(request.uri(), "container", &id)
    );
    Ok(nodes.forward(&node.id, &target, request).await?)
}
