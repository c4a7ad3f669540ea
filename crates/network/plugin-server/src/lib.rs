//! Docker's plugin protocol as a server: offers our bridge driver and our address pools to another engine.
//!
//! ```text
//!   engine ── POST /NetworkDriver.Method ──► dispatch ──► network_driver ──► cnm, with the bridge driver
//!          ── POST /IpamDriver.Method ─────► dispatch ──► leases ──────────► files
//! ```
//!
//! The engine chooses the addresses (or requests them from our IPAM driver) and configures everything inside the container's
//! namespace. Our part is the host's side: the bridge, the firewall, published ports, and a veth pair, of which the engine
//! moves one end into the container ([`Role::HostSide`](cnm::model::Role::HostSide)).
#![forbid(unsafe_code)]

mod data_root;
mod dispatch;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod leases;
mod network_driver;
mod object_dir;
pub mod requests;
mod server;

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::sync::Arc;

use admission::{Clients, Limit, Permit};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::{UnixListener, UnixStream};

pub use dispatch::{Answer, Plugin, answer_with, read};
pub use object_dir::ObjectDir;
use plugin_client::wire::MIME;
pub use server::{Config, MARK, Server};

/// Maximum size of a request. Twice as much as needed to publish every port of a container one by one.
const MAX_REQUEST: usize = 16 << 20;
const CONNECTIONS: Limit = Limit {
    name: "plugin socket",
    per_source: 2048,
    total: 4096,
};

/// Serves requests until `shutdown` completes.
pub async fn serve(
    listener: UnixListener,
    server: Arc<impl Plugin>,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let mut shutdown = std::pin::pin!(shutdown);
    let clients = Clients::new(CONNECTIONS);
    loop {
        let (stream, _) = tokio::select! {
            accepted = admission::accept(|| listener.accept()) => accepted,
            () = &mut shutdown => break,
        };
        if let Some(permit) = clients.admit((&stream).into()) {
            boxed::spawn(connection(stream, server.clone(), permit));
        }
    }
    // dockerd repeats a call whose connection is refused, but not one that has waited in the queue.
    drop(listener);
    server.finish().await;
    Ok(())
}

async fn connection(stream: UnixStream, server: Arc<impl Plugin>, _permit: Permit) {
    let service = service_fn(move |request| {
        let server = server.clone();
        async move { Ok::<_, Infallible>(answer(request, server).await) }
    });
    let result = hyper::server::conn::http1::Builder::new()
        .serve_connection(TokioIo::new(stream), service)
        .await;
    if let Err(error) = result {
        tracing::debug!(%error, "connection of an engine failed");
    }
}

async fn answer(request: Request<Incoming>, server: Arc<impl Plugin>) -> Response<Full<Bytes>> {
    let method = request.uri().path().trim_start_matches('/').to_string();
    if request.method() != Method::POST {
        return response(
            StatusCode::METHOD_NOT_ALLOWED,
            &error_body("only POST is allowed"),
        );
    }
    let body = Limited::new(request.into_body(), MAX_REQUEST);
    let body = match body.collect().await {
        Ok(body) => body.to_bytes(),
        Err(error) => return response(StatusCode::BAD_REQUEST, &error_body(&error.to_string())),
    };
    // In a task of its own, so that the call is completed even if the engine closes the connection.
    let called = boxed::spawn(async move {
        let answer = server.call(&method, &body).await;
        match &answer {
            dispatch::Answer::Refused(error) => tracing::info!(method, %error, "request refused"),
            _ => tracing::debug!(method, "request answered"),
        }
        answer
    });
    match called.await {
        Ok(dispatch::Answer::Done(value)) => response(StatusCode::OK, &value),
        // Not with status 404: Docker would conclude that the method is not implemented.
        Ok(dispatch::Answer::Refused(error)) => {
            response(StatusCode::OK, &error_body(&error.message))
        }
        Ok(dispatch::Answer::Malformed(why)) => {
            response(StatusCode::BAD_REQUEST, &error_body(&why))
        }
        Ok(dispatch::Answer::UnknownMethod) => {
            response(StatusCode::NOT_FOUND, &error_body("page not found"))
        }
        Err(error) => {
            tracing::error!(%error, "request handler panicked");
            response(
                StatusCode::INTERNAL_SERVER_ERROR,
                &error_body("internal error"),
            )
        }
    }
}

fn error_body(text: &str) -> serde_json::Value {
    // Docker reads `Err` for network drivers and `Error` for IPAM drivers.
    json!({ "Err": text, "Error": text })
}

fn response(status: StatusCode, body: &serde_json::Value) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(body.to_string()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(MIME));
    response
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
mod leases_tests;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
mod tests;
