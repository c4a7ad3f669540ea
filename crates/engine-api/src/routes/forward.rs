//! `POST /pontoon/forward?service=NAME&port=PORT`: the connection is upgraded, and leads to a TCP
//! port of a task. The manager sends `POST /containers/NAME/forward?port=PORT` to the task's node.

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::{StatusCode, header};
use engine_types::{Error, Result};
use hyper_util::rt::TokioIo;
use swarm_node::remote::read_json;

use crate::backend::Api;
use crate::client::FromManager;
use crate::hijack::{splice, switching_protocols};
use crate::params::Params;
use crate::remote::Nodes;
use crate::reply::{Reply, no_content};
use crate::routing::post;

const CONTENT_TYPE: &str = "application/octet-stream";
/// How many tasks are tried for one connection.
const ATTEMPTS: usize = 3;

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/pontoon/forward", post(to_service))
        .route("/containers/{id}/forward", post(to_container))
}

/// Without an upgrade, it only checks that there is a task to connect to.
async fn to_service(
    State(api): State<Api>,
    nodes: Nodes,
    params: Params,
    request: Request,
) -> Reply {
    let port = port(&params)?;
    let service = params.text("service");
    let mut tasks = api.backend.cluster.running_containers(service)?;
    let mut error = Error::conflict(format!("service {service} has no running task"));
    for node in api.backend.cluster.engines()? {
        if let Some(problem) = node.problem
            && tasks.iter().any(|task| task.node_id == node.id)
        {
            tasks.retain(|task| task.node_id != node.id);
            error = Error::unavailable(problem);
        }
    }
    if !tasks.is_empty() && !request.headers().contains_key(header::UPGRADE) {
        return no_content();
    }
    for task in tasks.iter().take(ATTEMPTS) {
        let connect = async {
            let upgrade = Request::post("/")
                .header(header::CONNECTION, "Upgrade")
                .header(header::UPGRADE, "tcp");
            let upgrade = upgrade.body(Body::empty()).map_err(Error::system)?;
            let target = format!("/containers/{}/forward?port={port}", task.name);
            let mut response = nodes.send(&task.node_id, &target, upgrade).await?;
            let upgraded = hyper::upgrade::on(&mut response);
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                read_json::<()>(response).await?;
            }
            upgraded.await.map_err(Error::unavailable)
        };
        match connect.await {
            Ok(node) => {
                boxed::spawn(splice(
                    hyper::upgrade::on(request),
                    TokioIo::new(node),
                    || (),
                ));
                return Ok(switching_protocols(CONTENT_TYPE));
            }
            Err(failure) => error = failure,
        }
    }
    Err(error.into())
}

async fn to_container(
    _: FromManager,
    State(api): State<Api>,
    Path(id): Path<String>,
    params: Params,
    request: Request,
) -> Reply {
    if !request.headers().contains_key(header::UPGRADE) {
        return Err(Error::invalid("the request has to upgrade the connection").into());
    }
    let server = api
        .backend
        .cluster
        .connect_to_port(&id, port(&params)?)
        .await?;
    boxed::spawn(splice(hyper::upgrade::on(request), server, || ()));
    Ok(switching_protocols(CONTENT_TYPE))
}

fn port(params: &Params) -> Result<u16> {
    params
        .number("port")?
        .ok_or_else(|| Error::invalid("parameter port is missing"))
}
