//! `/grpc` and `/session`: connections that become BuildKit's gRPC.

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use engine_types::Error;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;

use crate::backend::Api;
use crate::reply::Reply;
use crate::routing::post;

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/grpc", post(grpc))
        .route("/session", post(session))
}

/// This succeeds even without BuildKit. Otherwise buildx would build in a container, and leave the image there.
async fn grpc(State(api): State<Api>, request: Request) -> Reply {
    let builder = api.backend.builder.clone();
    let start = move || {
        let builder = builder.clone();
        async move { builder.buildkit().await }
    };
    upgrade(request, |io| buildkit::serve_control(io, start))
}

async fn session(State(api): State<Api>, request: Request) -> Reply {
    let headers = request.headers().clone();
    upgrade(request, async move |mut io| {
        match api.backend.builder.buildkit().await {
            Ok(daemon) => buildkit::serve_session(daemon, headers, io).await,
            // The build itself reports the error, or goes to the classic builder.
            Err(_) => drop(tokio::io::copy(&mut io, &mut tokio::io::sink()).await),
        }
    })
}

fn upgrade<F>(
    request: Request,
    serve: impl FnOnce(TokioIo<Upgraded>) -> F + Send + 'static,
) -> Reply
where
    F: Future<Output = ()> + Send,
{
    if request
        .headers()
        .get(header::UPGRADE)
        .is_none_or(|protocol| protocol != "h2c")
    {
        return Err(Error::invalid("the request must ask for an upgrade to h2c").into());
    }
    boxed::spawn(async move {
        if let Ok(io) = hyper::upgrade::on(request).await {
            serve(TokioIo::new(io)).await;
        }
    });
    let headers = [(header::CONNECTION, "Upgrade"), (header::UPGRADE, "h2c")];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}
