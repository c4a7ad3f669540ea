//! `/pontoon`: additions to Docker's API that need the engine or the swarm. `networking.rs`, `swarm_data.rs` and `leaving.rs` have the others.
//!
//! * `GET /pontoon/explain?from=CONTAINER&to=CONTAINER|NAME|ADDRESS&port=PORT&node=HOSTNAME`: diagnosis of the connectivity between them
//! * `GET /pontoon/traffic?seconds=N&limitCounts=1`: flows, containers and paths between nodes; on a manager, of the whole swarm; with `mesh=1`, of a whole mesh
//! * `GET /pontoon/overview`: the state of the swarm's nodes and services, for the live map
//! * `GET /pontoon/containers?all=1&filters=JSON`: the containers of all nodes
//! * `POST /pontoon/question`: a manager asks for this node's part of flows, policies or a diagnosis
//! * `POST /pontoon/fetch-image?id=ID&name=NAME@DIGEST`: a manager tells this node to fetch an image from it
//! * `POST /pontoon/send-image?id=ID&layer=DIFF-ID`: a manager asks for the description of an image, or for one of its layers
//! * `GET /pontoon/policies?mesh=1`: the effective rules of each service and container
//! * `POST /pontoon/attach?container=CONTAINER&to=HOST-INTERFACE&address=ADDRESS&gateway=ADDRESS&name=NAME&mac=MAC`
//! * `POST /pontoon/detach?container=CONTAINER&interface=NAME`
//! * `GET` and `POST /pontoon/join-tokens?role=ROLE&seconds=N&uses=N`: lists join tokens that end, and makes one
//! * `POST /pontoon/join-tokens/remove?id=ID`
//! * `GET /pontoon/closed-ports`: the published ports that the host's firewall closes
//! * `GET /pontoon/encryption`, `POST /pontoon/encryption?on=`: whether overlay traffic with public addresses is encrypted
//! * `GET /pontoon/ipv6-clients`, `POST /pontoon/ipv6-clients?on=`: whether IPv6 clients reach the ports of services
//! * `GET /pontoon/missing-images`: by the name of each manager, the services whose pinned images it lacks
//! * `GET /pontoon/unlimited-logs`: the containers of Docker or of an older release whose logs do not rotate
//! * `POST /pontoon/rotate-keys`: replaces the keys for gossip and for encrypted networks
//! * `POST /pontoon/leave`: tells the other hosts that this one leaves its mesh. The daemon has to be restarted afterwards
//! * `POST /pontoon/approve-node?node=NODE`: lets a node come back whose certificate has expired

use std::time::Duration;

use axum::Router;
use axum::extract::{RawQuery, Request, State};
use axum::http::header;
use axum::response::IntoResponse as _;
use engine_types::traffic::{Period, Traffic};
use engine_types::{Error, ErrorKind};
use serde::Serialize;
use serde_json::{Map, Value, json};
use swarm_node::PathListing;

use super::anywhere::{brief_paths, replace_paths};
use super::networking::Networking;
use crate::backend::Api;
use crate::body::read_message;
use crate::client::FromManager;
use crate::params::Params;
use crate::remote::Nodes;
use crate::reply::{Reply, no_content, ok};
use crate::routing::{get, post};

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/pontoon/explain", get(explain))
        .route("/pontoon/traffic", get(traffic))
        .route("/pontoon/overview", get(overview))
        .route("/pontoon/policies", get(policies))
        .route("/pontoon/containers", get(containers))
        .route("/pontoon/question", post(question))
        .route("/pontoon/fetch-image", post(fetch_image))
        .route("/pontoon/send-image", post(send_image))
        .route("/pontoon/attach", post(attach))
        .route("/pontoon/detach", post(detach))
        .route(
            "/pontoon/join-tokens",
            get(join_tokens).merge(post(create_join_token)),
        )
        .route("/pontoon/join-tokens/remove", post(remove_join_token))
        .route(
            "/pontoon/encryption",
            get(encryption).merge(post(set_encryption)),
        )
        .route(
            "/pontoon/ipv6-clients",
            get(ipv6_clients).merge(post(set_ipv6_clients)),
        )
        .route("/pontoon/closed-ports", get(closed_ports))
        .route("/pontoon/missing-images", get(missing_images))
        .route("/pontoon/unlimited-logs", get(unlimited_logs))
        .route("/pontoon/rotate-keys", post(rotate_keys))
        .route("/pontoon/leave", post(leave_mesh))
        .route("/pontoon/approve-node", post(approve_node))
}

/// On a manager, turns a task's name such as `web.2` into that of its container, and adds its node's id.
fn container_or_task(api: &Api, reference: &str) -> Result<(String, Option<String>), Error> {
    let local = api.backend.engine.resolve(reference);
    if local.is_err_and(|error| error.kind == ErrorKind::NotFound)
        && let Some(task) = api.backend.cluster.task_container(reference)?
    {
        return Ok((task.name, Some(task.node_id)));
    }
    Ok((reference.to_owned(), None))
}

/// Like [`container_or_task`], but fails for a task of another node.
fn own_container(api: &Api, reference: &str) -> Result<String, Error> {
    match container_or_task(api, reference)? {
        (name, Some(node)) if api.backend.engine.resolve(&name).is_err() => {
            Err(Error::invalid(format!(
                "{reference} is a task of node {node}: run the command there, with the name {name}"
            )))
        }
        (name, _) => Ok(name),
    }
}

async fn explain(State(api): State<Api>, params: Params) -> Reply {
    let (from, from_node) = container_or_task(&api, params.required("from")?)?;
    let (to, _) = container_or_task(&api, params.required("to")?)?;
    let (from, to) = (&from, &to);
    let (backend, port) = (&api.backend, params.optional("port"));
    let node = params.optional("node").or(from_node.as_deref());
    ok(&match (node, &backend.mesh) {
        (Some(host), Some(mesh)) => mesh.explain(host, from, to, port).await?,
        (Some(node), None) => backend.cluster.explain(node, from, to, port).await?,
        (None, _) => backend.engine.explain(from, to, port).await?,
    })
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TrafficReport {
    #[serde(flatten)]
    traffic: Traffic,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    anywhere: Vec<PathListing>,
}

pub(crate) fn period(params: &Params) -> Result<Period, Error> {
    Ok(Period {
        seconds: params.number("seconds")?,
        limits_counts: params.flag("limitCounts"),
    })
}

async fn overview(State(api): State<Api>) -> Reply {
    ok(&api.backend.cluster.overview().await?)
}

async fn traffic(State(api): State<Api>, nodes: Nodes, params: Params) -> Reply {
    let period = period(&params)?;
    if let Some(mesh) = &api.backend.mesh
        && params.flag("mesh")
        && mesh.is_member()
    {
        return ok(&mesh.traffic(period).await?);
    }
    let traffic = api.backend.cluster.traffic(period);
    let (traffic, anywhere) = tokio::join!(traffic, brief_paths(&api, &nodes));
    let mut traffic = traffic?;
    replace_paths(&mut traffic, &anywhere);
    // A mesh encrypts below the networks.
    for path in traffic.nodes.iter_mut().flat_map(|node| &mut node.paths) {
        path.is_encrypted |= api.backend.mesh.is_some();
    }
    ok(&TrafficReport { traffic, anywhere })
}

async fn policies(State(api): State<Api>, params: Params) -> Reply {
    if let Some(mesh) = &api.backend.mesh
        && params.flag("mesh")
        && mesh.is_member()
    {
        return ok(&mesh.policies().await?);
    }
    ok(&api.backend.cluster.policies().await?)
}

async fn containers(nodes: Nodes, RawQuery(query): RawQuery) -> Reply {
    let target = format!("/containers/json?{}", query.unwrap_or_default());
    let answers = nodes.ask_all::<Vec<Map<String, Value>>>(&target).await?;
    let mut containers = Vec::new();
    for (node, rows) in answers.found {
        for mut row in rows {
            row.insert("Node".into(), node.name.as_str().into());
            containers.push(row);
        }
    }
    let mut warnings = Vec::new();
    for (_, error) in answers.failed {
        if error.kind == ErrorKind::InvalidParameter && containers.is_empty() {
            return Err(error.into());
        }
        warnings.push(error.message);
    }
    ok(&json!({"Containers": containers, "Warnings": warnings}))
}

async fn question(_: FromManager, State(api): State<Api>, request: Request) -> Reply {
    let question: Value = read_message(request).await?;
    let answer = api.backend.cluster.answer(&question.to_string()).await?;
    Ok(([(header::CONTENT_TYPE, "application/json")], answer).into_response())
}

async fn attach(State(api): State<Api>, params: Params) -> Reply {
    let text = |key| params.text(key).to_owned();
    let request = cnm::AttachRequest {
        to: text("to"),
        address: text("address"),
        gateway: text("gateway"),
        name: text("name"),
        mac: text("mac"),
    };
    let engine = &api.backend.engine;
    let container = own_container(&api, params.text("container"))?;
    ok(&engine.attach_interface(&container, request).await?)
}

async fn detach(State(api): State<Api>, params: Params) -> Reply {
    let engine = &api.backend.engine;
    let container = own_container(&api, params.text("container"))?;
    engine
        .detach_interface(&container, params.text("interface"))
        .await?;
    no_content()
}

async fn join_tokens(State(api): State<Api>) -> Reply {
    ok(&api.backend.cluster.join_tokens().await?)
}

async fn create_join_token(State(api): State<Api>, params: Params) -> Reply {
    let lifetime = Duration::from_secs(params.number("seconds")?.unwrap_or_default());
    let uses = params.number("uses")?.unwrap_or_default();
    let cluster = &api.backend.cluster;
    let created = cluster.create_join_token(params.text("role"), lifetime, uses);
    ok(&created.await?)
}

async fn remove_join_token(State(api): State<Api>, params: Params) -> Reply {
    let id = params.text("id");
    api.backend.cluster.remove_join_token(id).await?;
    no_content()
}

async fn encryption(State(api): State<Api>) -> Reply {
    ok(&api.backend.cluster.has_encryption().await?)
}

async fn set_encryption(State(api): State<Api>, params: Params) -> Reply {
    api.backend.cluster.set_encryption(is_on(&params)?).await?;
    no_content()
}

async fn ipv6_clients(State(api): State<Api>) -> Reply {
    ok(&api.backend.cluster.has_ipv6_clients().await?)
}

fn is_on(params: &Params) -> Result<bool, Error> {
    params
        .text("on")
        .parse()
        .map_err(|_| Error::invalid("on must be true or false"))
}

async fn set_ipv6_clients(State(api): State<Api>, params: Params) -> Reply {
    api.backend
        .cluster
        .set_ipv6_clients(is_on(&params)?)
        .await?;
    no_content()
}

async fn missing_images(State(api): State<Api>) -> Reply {
    ok(&api.backend.cluster.missing_images().await?)
}

async fn closed_ports(State(host): State<Networking>) -> Reply {
    ok(&host.networks.closed_ports().await?)
}

async fn unlimited_logs(State(api): State<Api>) -> Reply {
    ok(&api.backend.engine.unlimited_logs())
}

async fn leave_mesh(State(host): State<Networking>) -> Reply {
    let mesh = host.mesh()?;
    // The other hosts have to hear of it in any case.
    for exposure in host.networks.exposures().unwrap_or_default() {
        if let Err(error) = host.networks.hide(&exposure.network_id).await {
            tracing::warn!(%error, "cannot take the host off a network");
        }
    }
    mesh.leave().await?;
    no_content()
}

async fn rotate_keys(State(api): State<Api>) -> Reply {
    api.backend.cluster.rotate_network_keys().await?;
    no_content()
}

async fn fetch_image(_: FromManager, State(api): State<Api>, params: Params) -> Reply {
    api.backend
        .cluster
        .fetch_image(params.text("id"), params.optional("name"))
        .await?;
    no_content()
}

async fn send_image(_: FromManager, State(api): State<Api>, params: Params) -> Reply {
    let store = engine::toolkit::ImageStore::new(&api.backend.engine);
    let id = params.required("id")?;
    match params.optional("layer") {
        Some(layer) => Ok(crate::body::tar(store.send_layer(id, layer)?)),
        None => ok(&store.offer(id)?),
    }
}

async fn approve_node(State(api): State<Api>, params: Params) -> Reply {
    api.backend
        .cluster
        .approve_node(params.text("node"))
        .await?;
    no_content()
}
