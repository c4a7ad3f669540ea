//! The routes below `/pontoon` that a daemon has with and without the engine.
//!
//! * `GET /pontoon/drift`: differences between desired and actual kernel state, and counters
//! * `POST /pontoon/drift/hold?seconds=N`: stops repairs for that time; 0 resumes them
//! * `GET /pontoon/tunnels`: whether each other node of a swarm answers across the ingress network
//! * `GET` and `POST /pontoon/exposed`, `DELETE /pontoon/exposed/NETWORK`: the host's own addresses on shared networks
//! * `GET /pontoon/mesh`: the hosts of the mesh, and how each is reached
//! * `DELETE /pontoon/mesh/HOST`: removes a host that is gone for good
//! * `POST /pontoon/settle`: waits until all hosts of a mesh have its networks, and returns warnings

use std::time::Duration;

use axum::Router;
use axum::extract::{FromRef, Path, State};
use axum::routing::{delete, get, post};
use engine_types::{Error, Result};

use crate::backend::Api;
use crate::body::Json;
use crate::params::Params;
use crate::reply::{Reply, no_content, ok};

#[derive(Clone)]
pub struct Networking {
    pub networks: cnm::Controller,
    pub mesh: Option<mesh::Mesh>,
}

impl FromRef<Api> for Networking {
    fn from_ref(api: &Api) -> Self {
        Self {
            networks: api.backend.networks.clone(),
            mesh: api.backend.mesh.clone(),
        }
    }
}

impl Networking {
    pub(super) fn mesh(&self) -> Result<&mesh::Mesh> {
        let missing = || {
            Error::unavailable(
                "this host is in no mesh: start the daemon with --mesh, or run pontoon mesh add",
            )
        };
        self.mesh.as_ref().ok_or_else(missing)
    }
}

pub fn routes<S: Clone + Send + Sync + 'static>() -> Router<S>
where
    Networking: FromRef<S>,
{
    Router::new()
        .route("/pontoon/drift", get(drift))
        .route("/pontoon/drift/hold", post(hold))
        .route("/pontoon/tunnels", get(tunnels))
        .route("/pontoon/exposed", get(exposures).post(expose))
        .route("/pontoon/exposed/{network}", delete(hide))
        .route("/pontoon/mesh", get(mesh_hosts))
        .route("/pontoon/mesh/{host}", delete(remove_mesh_host))
        .route("/pontoon/settle", post(settle))
}

async fn drift(State(host): State<Networking>) -> Reply {
    ok(&host.networks.drift().await?)
}

async fn hold(State(host): State<Networking>, params: Params) -> Reply {
    let seconds = params.number("seconds")?.unwrap_or_default();
    host.networks
        .hold_healing(Duration::from_secs(seconds))
        .await?;
    no_content()
}

async fn tunnels(State(host): State<Networking>) -> Reply {
    ok(&host.networks.try_tunnels().await?)
}

async fn exposures(State(host): State<Networking>) -> Reply {
    ok(&host.networks.exposures()?)
}

async fn expose(State(host): State<Networking>, Json(wanted): Json<cnm::Exposure>) -> Reply {
    ok(&host.networks.expose(wanted).await?)
}

async fn hide(State(host): State<Networking>, Path(network): Path<String>) -> Reply {
    host.networks.hide(&network).await?;
    no_content()
}

async fn mesh_hosts(State(host): State<Networking>) -> Reply {
    ok(&host.mesh()?.hosts().await)
}

async fn remove_mesh_host(State(host): State<Networking>, Path(name): Path<String>) -> Reply {
    host.mesh()?.remove_host(&name).await?;
    no_content()
}

async fn settle(State(host): State<Networking>) -> Reply {
    ok(&match &host.mesh {
        Some(mesh) => mesh.settle().await?,
        None => Vec::new(),
    })
}
