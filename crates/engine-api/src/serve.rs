//! Runs the API server on one listener.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::serve::Listener;
use tokio_util::sync::CancellationToken;

use crate::backend::{Api, Backend};
use crate::connection::{Socket, serve_all};
use crate::middleware::{self, Shared};
use crate::routes;

/// How long responses may take to finish after the server was asked to stop. Event and log streams are cut at once.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);
/// How much longer requests that change something may take: a container in the middle of a restart should not stay stopped.
const CHANGE_GRACE: Duration = Duration::from_secs(12);

/// Serves the API on `listener` (tokio's `UnixListener` or `TcpListener`, or a [`TlsListener`](crate::TlsListener)) until `shutdown` resolves.
pub async fn serve<L>(
    listener: L,
    backend: Backend,
    shutdown: impl Future<Output = ()> + Send + 'static,
) where
    L: Listener<Io: Socket>,
{
    let api = Api {
        backend: Arc::new(backend),
        stop: CancellationToken::new(),
    };
    let stop = api.stop.clone();
    let mut shared = Shared::new(&api.backend.system.load().server_header());
    shared.authorization = Some(api.backend.authorization.clone());
    let changes = shared.changes.clone();
    let service = middleware::wrap(routes::router().with_state(api), shared);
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
