//! Runs the API server on one listener.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::serve::Listener;
use tokio_util::sync::CancellationToken;
use tower::Layer as _;

use crate::backend::{Api, Backend};
use crate::connection::{Socket, serve_all};
use crate::middleware::{self, Shared};
use crate::{remote, routes, whole_swarm};

/// How long responses may take to finish after the server was asked to stop. Event and log streams are cut at once.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);
/// How much longer requests that change something may take: a container in the middle of a restart should not stay stopped.
const CHANGE_GRACE: Duration = Duration::from_secs(12);

/// Selects whether a listener serves this node or the whole swarm.
#[derive(Clone, Copy)]
pub enum Scope {
    Node,
    WholeSwarm,
}

/// Serves the API on `listener` (tokio's `UnixListener` or `TcpListener`, or a [`TlsListener`](crate::TlsListener)) until `shutdown` resolves.
pub async fn serve<L>(
    listener: L,
    scope: Scope,
    backend: Backend,
    shutdown: impl Future<Output = ()> + Send + 'static,
) where
    L: Listener<Io: Socket, Addr: Clone + Sync + 'static>,
{
    let api = Api {
        backend: Arc::new(backend),
        stop: CancellationToken::new(),
        cut_streams: Default::default(),
    };
    let stop = api.stop.clone();
    let mut shared = Shared::new(&api.backend.system.load().server_header());
    shared.authorization = Some(api.backend.authorization.clone());
    let changes = shared.changes.clone();
    let local = routes::router().with_state(api.clone());
    let reach_tasks = axum::middleware::from_fn_with_state(api.clone(), remote::reach_tasks);
    let local = Router::new().fallback_service(reach_tasks.layer(local));
    let routes = match scope {
        Scope::Node => local,
        Scope::WholeSwarm => whole_swarm::router(api, local),
    };
    let service = middleware::wrap(routes, shared);
    let served = serve_all(listener, service, stop.clone());
    let deadline = async move {
        shutdown.await;
        stop.cancel();
        tokio::time::sleep(RESPONSE_GRACE).await;
    };
    tokio::select! {
        () = served => {}
        () = deadline => {}
    }
    changes.close();
    let finished = tokio::time::timeout(CHANGE_GRACE, changes.wait()).await;
    if finished.is_err() {
        tracing::warn!(
            requests = changes.len(),
            "stopping although requests are still running"
        );
    }
}
