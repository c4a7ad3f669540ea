//! What an agent serves: health checks and metrics on a port, and `pontoon drift` and `pontoon doctor` on a socket of root's.

use std::convert::Infallible;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use admission::{Limit, Strangers};
use flannel::{AgentState, Status};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use metrics_page::{Kind, Page};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tracing::warn;

/// How long a client may take for its request.
const PATIENCE: Duration = Duration::from_secs(5);
const MAX_HEAD: usize = 16 << 10;
const CONNECTIONS: Limit = Limit {
    name: "health checks",
    per_source: 16,
    total: 128,
};

/// The agents of a process, with their names in `--networks`.
type Agents = Arc<[(String, AgentState)]>;
type Answer = (StatusCode, String);

pub fn socket_beside(subnet_file: &Path) -> PathBuf {
    subnet_file.with_extension("sock")
}

pub async fn serve_port(listener: TcpListener, agents: Agents) {
    let strangers = Strangers::new(CONNECTIONS);
    loop {
        let (client, from) = admission::accept(|| listener.accept()).await;
        let agents = agents.clone();
        let answer = move |request: Request<()>| {
            let (status, text) = match request.uri().path() {
                "/healthz" => (StatusCode::OK, "flanneld is running\n".into()),
                "/readyz" if agents.iter().all(|(_, state)| state.is_ready()) => {
                    (StatusCode::OK, "ok\n".into())
                }
                "/readyz" => (StatusCode::SERVICE_UNAVAILABLE, "not ready\n".into()),
                "/metrics" => (StatusCode::OK, metrics(&agents)),
                _ => (StatusCode::NOT_FOUND, "not found\n".into()),
            };
            std::future::ready((status, text))
        };
        tokio::spawn(strangers.run(
            from.into(),
            PATIENCE,
            serve(client, Page::CONTENT_TYPE, answer),
        ));
    }
}

/// The agent works without it, so a failure is only logged.
pub async fn serve_socket(path: PathBuf, state: AgentState) -> Infallible {
    let bind = || {
        disk::remove_file(&path, disk::Survives::Crash)?;
        let listener = UnixListener::bind(&path)?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).map(|()| listener)
    };
    let listener = match bind() {
        Ok(listener) => listener,
        Err(error) => {
            warn!(socket = %path.display(), %error, "cannot listen for pontoon drift and pontoon doctor");
            return std::future::pending().await;
        }
    };
    loop {
        let (client, _) = admission::accept(|| listener.accept()).await;
        // It may have connected before the mode was set.
        if client.peer_cred().is_ok_and(|peer| peer.uid() == 0) {
            let state = state.clone();
            tokio::spawn(serve(client, "application/json", move |request| {
                command(request, state.clone())
            }));
        }
    }
}

async fn serve<F: Future<Output = Answer>>(
    client: impl AsyncRead + AsyncWrite + Unpin,
    kind: &'static str,
    answer: impl Fn(Request<()>) -> F,
) -> hyper::Result<()> {
    let service = service_fn(move |request: Request<_>| {
        let answer = answer(request.map(drop));
        async move {
            let (status, text) = answer.await;
            let mut response = Response::new(text);
            *response.status_mut() = status;
            response
                .headers_mut()
                .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
            Ok::<_, Infallible>(response)
        }
    });
    let mut http = http1::Builder::new();
    http.keep_alive(false)
        .half_close(true)
        .max_buf_size(MAX_HEAD);
    http.serve_connection(TokioIo::new(client), service).await
}

async fn command(request: Request<()>, state: AgentState) -> Answer {
    let seconds = request
        .uri()
        .query()
        .and_then(|query| query.strip_prefix("seconds=")?.parse().ok());
    let result = match (request.method(), request.uri().path(), seconds) {
        (&Method::GET, "/pontoon/subnet", _) => Ok(json!(state.status())),
        (&Method::GET, "/pontoon/drift", _) => {
            cnm::drift(&state.kernel).await.map(|drift| json!(drift))
        }
        (&Method::POST, "/pontoon/drift/hold", Some(seconds)) => {
            cnm::hold_healing(&state.kernel, Duration::from_secs(seconds))
                .await
                .map(|()| json!({}))
        }
        _ => Err(engine_types::Error::invalid(
            "this is the socket of pontoon subnet: it answers only pontoon drift and pontoon doctor",
        )),
    };
    match result {
        Ok(value) => (StatusCode::OK, value.to_string()),
        Err(error) => (
            StatusCode::BAD_REQUEST,
            json!({"message": error.message}).to_string(),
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
        "1 once the routes to all other hosts are set up",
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
