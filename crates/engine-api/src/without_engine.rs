//! The API of a host that keeps Docker: what Pontoon's own commands need, and the mesh's networks.

use std::io;
use std::sync::Arc;

use axum::Router;
use axum::extract::{FromRef, Path, Request, State};
use axum::middleware::{Next, from_fn};
use axum::routing::{delete, get, post};
use engine_types::network::CreateRequest;
use engine_types::{Error, Filters};
use mesh::Containers as _;
use serde_json::json;
use tokio::net::UnixListener;

use crate::body::Json;
use crate::params::Params;
use crate::reply::{Failure, Reply, created, no_content, ok};
use crate::routes::networking::{self, Networking};

#[derive(Clone)]
pub struct WithoutEngine {
    pub networks: cnm::Controller,
    pub mesh: mesh::Mesh,
    pub driver: Arc<beside_docker::Driver>,
}

impl FromRef<WithoutEngine> for Networking {
    fn from_ref(host: &WithoutEngine) -> Self {
        Self {
            networks: host.networks.clone(),
            mesh: Some(host.mesh.clone()),
        }
    }
}

impl WithoutEngine {
    pub async fn serve(self, listener: UnixListener) -> io::Result<()> {
        let unknown = || async {
            Failure(Error::not_implemented(
                "this needs Pontoon's engine, and this host runs only its networks, beside Docker",
            ))
        };
        let routes = Router::new()
            .merge(networking::routes())
            .route("/info", get(info))
            .route("/networks", get(list))
            .route("/networks/create", post(create))
            .route("/networks/{name}", delete(remove))
            .route("/pontoon/explain", get(explain))
            .route("/pontoon/traffic", get(traffic))
            .route("/pontoon/overview", get(async || ok(&())))
            .route("/pontoon/policies", get(policies))
            .route("/pontoon/admission", get(absence).post(admit))
            .route("/pontoon/leave", post(leave))
            .fallback(unknown)
            .layer(from_fn(run_to_end));
        axum::serve(listener, routes.with_state(self)).await
    }
}

/// A change must not end halfway because its client has gone.
async fn run_to_end(request: Request, next: Next) -> Reply {
    Ok(boxed::spawn(next.run(request))
        .await
        .map_err(Error::system)?)
}

async fn info(State(host): State<WithoutEngine>) -> Reply {
    let mut findings = host.driver.findings().await;
    findings.problems.extend(host.networks.waiting());
    ok(&json!({"Warnings": host.networks.overlap_warnings(), "BesideDocker": findings}))
}

async fn list(State(host): State<WithoutEngine>) -> Reply {
    ok(&host.networks.list(&Filters::default()).await?)
}

async fn create(State(host): State<WithoutEngine>, Json(request): Json<CreateRequest>) -> Reply {
    created(
        &host
            .networks
            .create(&request.name, request.create_options)
            .await?,
    )
}

async fn remove(State(host): State<WithoutEngine>, Path(name): Path<String>) -> Reply {
    host.networks.remove(&name).await?;
    no_content()
}

async fn explain(State(host): State<WithoutEngine>, params: Params) -> Reply {
    let from = params.required("from")?;
    let to = params.required("to")?;
    let port = params.optional("port");
    ok(&match params.optional("node") {
        Some(name) => host.mesh.explain(name, from, to, port).await?,
        None => host.driver.explain(from, to, port).await?,
    })
}

async fn traffic(State(host): State<WithoutEngine>, params: Params) -> Reply {
    ok(&host
        .mesh
        .traffic(crate::routes::pontoon::period(&params)?)
        .await?)
}

async fn policies(State(host): State<WithoutEngine>) -> Reply {
    ok(&host.mesh.policies().await?)
}

async fn absence(State(host): State<WithoutEngine>) -> Reply {
    ok(&host.mesh.absence())
}

async fn admit(State(host): State<WithoutEngine>) -> Reply {
    host.mesh.admit().await?;
    no_content()
}

async fn leave(State(host): State<WithoutEngine>, params: Params) -> Reply {
    ok(&host
        .driver
        .leave(params.flag("force"), params.flag("dry-run"))
        .await?)
}
