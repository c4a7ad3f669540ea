//! Sessions: connections on which BuildKit calls its client. Calls for the engine's images end here, the others go on.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use hyper::HeaderMap;
use registry::Credentials;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, DuplexStream, WriteHalf};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::ReaderStream;
use tonic::{Status, Streaming};

use crate::content;
use crate::daemon::Daemon;
use crate::grpc::{self, Client, Request, Response};
use crate::messages::{CredentialsResponse, Data, HealthResponse, SERVING, Text};

pub(crate) const SESSION: &str = "/moby.buildkit.v1.Control/Session";
const BUFFER: usize = 256 << 10;

/// The side of a session that answers all calls but those for the engine's images.
pub(crate) enum Owner {
    Client(Client),
    /// A request without a session. It has only its logins, by registry.
    Request(BTreeMap<String, Credentials>),
}

/// `POST /session`: connects a client's session to BuildKit until one of them leaves. `headers` describe the session.
pub async fn serve_session(
    daemon: Arc<Daemon>,
    headers: HeaderMap,
    io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) {
    let Ok((client, connection)) = Client::new(Box::new(io)).await else {
        return;
    };
    tokio::select! {
        Err(error) = run(daemon, &headers, Owner::Client(client)) => {
            tracing::debug!(%error, "session of a build ended");
        }
        () = connection => {}
    }
}

/// Opens a session at BuildKit, and answers its calls until it ends.
pub(crate) async fn run(
    daemon: Arc<Daemon>,
    headers: &HeaderMap,
    owner: Owner,
) -> Result<!, Status> {
    let headers = headers
        .iter()
        .filter(|(name, _)| name.as_str().starts_with("x-"));
    let headers = headers
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    let (io, outgoing, pipe) = tunnel();
    let incoming = daemon.client.call(SESSION, headers, outgoing).await?;
    let owner = Arc::new(owner);
    let answer = move |request| answer(daemon.clone(), owner.clone(), request).boxed();
    tokio::select! {
        () = receive(incoming, pipe) => {}
        () = grpc::serve(Box::new(io), answer) => {}
    }
    Err(Status::unavailable("BuildKit has ended the session"))
}

async fn answer(daemon: Arc<Daemon>, owner: Arc<Owner>, request: Request) -> Response {
    let header = |name: &str| {
        request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
    };
    if header("buildkit-attachable-store-id").is_some_and(content::is_ours) {
        return daemon.store().await.answer(request).await;
    }
    if let Some(path) = header("urlpath")
        && let Some(context) = daemon.uploads.lock().await.remove(path)
    {
        let message = |data| grpc::encode(Data { data });
        let messages =
            ReceiverStream::new(context).map(move |chunk| chunk.map(message).map_err(grpc::status));
        return grpc::answer(request, |_| async { Ok(messages.boxed()) }).await;
    }
    match (&*owner, request.uri().path()) {
        (Owner::Client(client), _) => client.clone().forward(request).await,
        (_, "/grpc.health.v1.Health/Check") => {
            let serving = grpc::encode(HealthResponse { status: SERVING });
            grpc::answer(request, |_| async { Ok(grpc::only(Ok(serving))) }).await
        }
        (Owner::Request(logins), "/moby.filesync.v1.Auth/Credentials") => {
            let handler = |mut messages| async move {
                let host: Text = grpc::decode(grpc::next(&mut messages).await?)?;
                Ok(grpc::only(Ok(grpc::encode(credentials(
                    logins, &host.text,
                )))))
            };
            grpc::answer(request, handler).await
        }
        _ => Status::unimplemented("the client has opened no session").into_http(),
    }
}

fn credentials(logins: &BTreeMap<String, Credentials>, host: &str) -> CredentialsResponse {
    let registry = if host == "registry-1.docker.io" {
        "docker.io"
    } else {
        host
    };
    let login = logins.get(registry).cloned().unwrap_or_default();
    let (username, secret) = match login.identity_token.as_str() {
        "" => (login.username, login.password),
        _ => (String::new(), login.identity_token),
    };
    CredentialsResponse { username, secret }
}

/// A connection inside a call. Returns it, the messages with what is written to it, and where [`receive`] puts what it reads.
pub(crate) fn tunnel() -> (
    DuplexStream,
    BoxStream<'static, Bytes>,
    WriteHalf<DuplexStream>,
) {
    let (io, other) = tokio::io::duplex(BUFFER);
    let (written, pipe) = tokio::io::split(other);
    let chunks = ReaderStream::with_capacity(written, BUFFER);
    let messages = chunks.filter_map(|data| std::future::ready(data.ok()));
    (
        io,
        messages.map(|data| grpc::encode(Data { data })).boxed(),
        pipe,
    )
}

pub(crate) async fn receive(mut messages: Streaming<Bytes>, mut pipe: WriteHalf<DuplexStream>) {
    while let Ok(Data { data }) = grpc::next(&mut messages).await.and_then(grpc::decode) {
        if pipe.write_all(&data).await.is_err() {
            break;
        }
    }
    let _ = pipe.shutdown().await;
}
