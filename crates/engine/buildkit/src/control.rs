//! `POST /grpc`: passes a client's calls on to `buildkitd`.

use std::sync::Arc;

use engine_types::Result;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::OnceCell;
use tonic::Status;

use crate::daemon::Daemon;
use crate::grpc::{self, Request, Response};
use crate::messages::Workers;
use crate::session::{self, SESSION};
use crate::solve::{SOLVE, solve};

const WORKERS: &str = "/moby.buildkit.v1.Control/ListWorkers";

/// Serves a client until it leaves. `start` is called at its first call, not before: buildx opens connections just to
/// see whether it can. If that fails, each call gets its error.
pub async fn serve_control<F>(
    io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    start: impl Fn() -> F + Send + Sync + 'static,
) where
    F: Future<Output = Result<Arc<Daemon>>> + Send,
{
    let shared = Arc::new((OnceCell::new(), start));
    let answer = move |request| {
        let shared = shared.clone();
        let answer = async move {
            match shared.0.get_or_init(&shared.1).await.clone() {
                Ok(daemon) => answer(daemon, request).await,
                Err(error) => grpc::status(error).into_http(),
            }
        };
        answer.boxed()
    };
    grpc::serve(Box::new(io), answer).await;
}

async fn answer(daemon: Arc<Daemon>, request: Request) -> Response {
    let headers = request.headers().clone();
    match request.uri().path() {
        SOLVE => {
            let handler = |mut messages| async move {
                let request = grpc::next(&mut messages).await?;
                let response = solve(&daemon, headers, request).await?;
                Ok(grpc::only(Ok(grpc::encode(response))))
            };
            grpc::answer(request, handler).await
        }
        WORKERS => {
            let handler = |mut messages| async move {
                let request = grpc::only(grpc::next(&mut messages).await?);
                let mut responses = daemon.client.call(WORKERS, headers, request).await?;
                let workers = as_in_dockerd(grpc::decode(grpc::next(&mut responses).await?)?)?;
                Ok(grpc::only(Ok(grpc::encode(workers))))
            };
            grpc::answer(request, handler).await
        }
        SESSION => {
            let handler = |incoming: tonic::Streaming<_>| async move {
                let (io, outgoing, pipe) = session::tunnel();
                boxed::spawn(session::receive(incoming, pipe));
                boxed::spawn(session::serve_session(daemon, headers, io));
                Ok(outgoing.map(Ok).boxed())
            };
            grpc::answer(request, handler).await
        }
        _ => daemon.client.clone().forward(request).await,
    }
}

/// Removes the label by which buildx knows containerd's image store. With it, buildx leaves `--push` to the engine's
/// exporter, and asks for several platforms and attestations.
fn as_in_dockerd(mut workers: Workers) -> Result<Workers, Status> {
    const LABEL: &[u8] = b"org.mobyproject.buildkit.worker.snapshotter";
    for record in &mut workers.records {
        *record = grpc::without(record, |_, field| {
            field.windows(LABEL.len()).any(|part| part == LABEL)
        })?;
    }
    Ok(workers)
}
