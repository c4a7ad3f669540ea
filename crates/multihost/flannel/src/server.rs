//! Serves an agent's health checks and metrics on a port, and answers `pontoon drift` and
//! `pontoon doctor` on a socket that only root can use.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, StatusCode, Uri};
use axum::response::IntoResponse;
use axum::{Json, Router};
use http_endpoint::Limit;
use metrics_page::{Kind, Page};
use serde_json::json;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, UnixListener};
use tracing::warn;

use crate::state::{AgentState, Status};

/// How long a client may take for its request.
const PATIENCE: Duration = Duration::from_secs(5);
const BACKLOG: u32 = 128;
/// Gives the status without the peers.
pub const OWN_STATUS: &str = "/pontoon/subnet/own";
const CONNECTIONS: Limit = Limit {
    name: "health checks",
    per_source: 16,
    total: 128,
};

/// The agents of a process, with their names in `--networks`.
type Agents = Arc<[(String, AgentState)]>;

pub fn socket_beside(subnet_file: &Path) -> PathBuf {
    subnet_file.with_extension("sock")
}

/// As in Go, an unspecified address stands for both IP families. kubelet probes a node's first
/// address, which may be of either.
pub async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    if address.ip().is_unspecified()
        && let Ok(socket) = TcpSocket::new_v6()
    {
        SockRef::from(&socket).set_only_v6(false)?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv6Addr::UNSPECIFIED, address.port()).into())?;
        return socket.listen(BACKLOG);
    }
    TcpListener::bind(address).await
}

pub async fn serve_port(listener: TcpListener, agents: Agents) {
    let routes = Router::new().fallback(health).with_state(agents);
    http_endpoint::serve(listener, CONNECTIONS, PATIENCE, routes).await;
}

async fn health(State(agents): State<Agents>, uri: Uri) -> impl IntoResponse {
    let (status, text) = match uri.path() {
        "/healthz" => (StatusCode::OK, "flanneld is running\n".into()),
        "/readyz" => match agents.iter().find_map(|(_, state)| state.why_not_ready()) {
            Some(reason) => (
                StatusCode::SERVICE_UNAVAILABLE,
                format!("not ready: {reason}\n"),
            ),
            None => (StatusCode::OK, "ok\n".into()),
        },
        "/metrics" => (StatusCode::OK, metrics(&agents)),
        _ => (StatusCode::NOT_FOUND, "not found\n".into()),
    };
    (status, [(CONTENT_TYPE, Page::CONTENT_TYPE)], text)
}

/// The agent works without the socket, so a failure is only logged.
pub async fn serve_socket(path: PathBuf, state: AgentState) -> ! {
    let bind = || {
        disk::remove_file(&path, disk::Survives::Crash)?;
        let listener = UnixListener::bind(&path)?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).map(|()| listener)
    };
    let listener = match bind() {
        Ok(listener) => listener,
        Err(error) => {
            warn!(socket = %path.display(), %error, "cannot listen for pontoon drift and pontoon doctor");
            std::future::pending::<!>().await
        }
    };
    let routes = Router::new().fallback(command).with_state(state);
    http_endpoint::serve_root(listener, routes).await
}

async fn command(State(state): State<AgentState>, method: Method, uri: Uri) -> impl IntoResponse {
    let seconds = uri
        .query()
        .and_then(|query| query.strip_prefix("seconds=")?.parse().ok());
    let result = match (method, uri.path(), seconds) {
        (Method::GET, "/pontoon/subnet", _) => Ok(json!(state.status())),
        (Method::GET, OWN_STATUS, _) => Ok(json!(state.status_without_peers())),
        (Method::GET, "/pontoon/drift", _) => {
            cnm::drift(&state.kernel).await.map(|drift| json!(drift))
        }
        (Method::POST, "/pontoon/drift/hold", Some(seconds)) => {
            cnm::hold_healing(&state.kernel, Duration::from_secs(seconds))
                .await
                .map(|()| json!({}))
        }
        _ => Err(engine_types::Error::invalid(
            "this is the socket of pontoon subnet: it answers only pontoon drift and pontoon doctor",
        )),
    };
    match result {
        Ok(value) => (StatusCode::OK, Json(value)),
        Err(error) => (
            StatusCode::BAD_REQUEST,
            Json(json!({"message": error.message})),
        ),
    }
}

fn metrics(agents: &Agents) -> String {
    let labels = Vec::from_iter(
        agents
            .iter()
            .map(|(name, _)| Vec::from_iter((!name.is_empty()).then_some(("network", &**name)))),
    );
    let statuses = Vec::from_iter(agents.iter().map(|(_, state)| state.status()));
    let mut page = Page::default();
    let mut gauge = |name: &str, help, value: fn(&Status) -> usize| {
        page.family(&format!("pontoon_subnet_{name}"), Kind::Gauge, help);
        for (labels, status) in labels.iter().zip(&statuses) {
            page.sample(labels, value(status));
        }
    };
    gauge(
        "ready",
        "1 while the routes to the other hosts are set up and work",
        |status| status.ready.into(),
    );
    gauge(
        "waiting",
        "1 while etcd or the API server is away, or lacks something",
        |status| status.waiting.is_some().into(),
    );
    gauge("peers", "Other hosts", |status| status.peers.len());
    gauge(
        "unusable_peers",
        "Other hosts that have no route",
        |status| {
            status
                .peers
                .iter()
                .filter(|peer| peer.problem.is_some())
                .count()
        },
    );
    gauge(
        "narrow_paths",
        "Other hosts that packets of full size do not reach",
        |status| {
            status
                .peers
                .iter()
                .filter(|peer| peer.path_mtu.is_some())
                .count()
        },
    );
    gauge(
        "offload_disabled",
        "1 if a NIC offload is off on the VXLAN devices",
        |status| status.disabled_offload.is_some().into(),
    );
    let stats = agents.iter().map(|(_, state)| state.kernel.stats());
    page.kernel(&Vec::from_iter(labels.iter().map(Vec::as_slice).zip(stats)));
    page.text
}
