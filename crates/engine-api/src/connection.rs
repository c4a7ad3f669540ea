//! Accepts connections, and serves each until it ends or its client has left.

use std::convert::Infallible;
use std::future::pending;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use admission::{Admitted, Clients, Limit, Source, Strangers};
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use axum::serve::Listener;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use rustls::pki_types::CertificateDer;
use tokio::net::{TcpStream, UnixStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::{Service, ServiceExt};

use crate::deploys::Deploys;

const UNIX_CLIENTS: Limit = Limit {
    name: "API socket",
    per_source: 8192,
    total: 16_384,
};
const TCP_CLIENTS: Limit = Limit {
    name: "API over TCP",
    per_source: 4096,
    total: 8192,
};
/// TCP connections of clients without a certificate, until their first request.
const SILENT: Limit = Limit {
    name: "API over TCP, before the first request",
    per_source: 128,
    total: 1024,
};
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a TCP client may take until the head of its next request is complete.
const NEXT_REQUEST_TIMEOUT: Duration = Duration::from_secs(300);

/// Answers the requests of all connections.
pub trait HttpService:
    Service<Request, Response = Response, Error = Infallible, Future: Send> + Clone + Send + 'static
{
}

impl<S> HttpService for S where
    S: Service<Request, Response = Response, Error = Infallible, Future: Send>
        + Clone
        + Send
        + 'static
{
}

/// A connection to a client.
pub trait Socket {
    const LIMIT: Limit = TCP_CLIENTS;

    /// Whom the connection is counted for. `None` if the client is gone already.
    fn source(&self) -> Option<Source>;

    /// The socket, if it shows whether a client has left or has only finished sending.
    fn detects_hangup(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    /// The client's certificate and those that it was signed with. Empty without TLS.
    fn certificates(&self) -> Vec<CertificateDer<'static>> {
        Vec::new()
    }
}

impl Socket for UnixStream {
    const LIMIT: Limit = UNIX_CLIENTS;

    fn source(&self) -> Option<Source> {
        Some(self.into())
    }

    fn detects_hangup(&self) -> Option<BorrowedFd<'_>> {
        Some(self.as_fd())
    }
}

impl Socket for TcpStream {
    fn source(&self) -> Option<Source> {
        self.peer_addr().ok().map(Source::from)
    }
}

/// An extension of each request: see [`Socket::certificates`].
#[derive(Clone)]
pub struct ClientCertificates(pub Arc<[CertificateDer<'static>]>);

/// Accepts connections until `stop`, then waits for responses in progress.
pub async fn serve_all<L>(mut listener: L, service: impl HttpService, stop: CancellationToken)
where
    L: Listener<Io: Socket, Addr: Clone + Sync + 'static>,
{
    let (clients, silent) = (Clients::new(<L::Io>::LIMIT), Strangers::new(SILENT));
    let tasks = TaskTracker::new();
    loop {
        let (stream, address) = tokio::select! {
            accepted = listener.accept() => accepted,
            () = stop.cancelled() => break,
        };
        let Some(source) = stream.source() else {
            continue;
        };
        let Some(permit) = clients.admit(source.clone()) else {
            continue;
        };
        let is_stranger = matches!(source, Source::Address(_)) && stream.certificates().is_empty();
        let has_asked = CancellationToken::new();
        let first_request = has_asked.clone().cancelled_owned();
        let first_request =
            is_stranger.then(|| silent.run(source.clone(), FIRST_REQUEST_TIMEOUT, first_request));
        let io = Admitted { stream, permit };
        let deploys = Deploys::default();
        let service = service.clone().map_request(move |mut request: Request| {
            request.extensions_mut().insert(deploys.clone());
            request.extensions_mut().insert(source.clone());
            request.extensions_mut().insert(address.clone());
            request
        });
        let served = serve_one(io, service, has_asked, stop.clone());
        tasks.spawn(boxed::future(async move {
            let in_time = async {
                match first_request {
                    Some(first_request) => first_request.await,
                    None => Ok(()),
                }
            };
            tokio::select! {
                () = served => {}
                Err(error) = in_time => tracing::debug!(%error, "closing a silent connection"),
            }
        }));
    }
    drop(listener);
    tasks.close();
    tasks.wait().await;
}

/// Clients like `socat` and `nc -N` close their sending side and still wait for the response. That is only supported on Unix sockets,
/// which show when the client has really left.
async fn serve_one<S>(
    io: Admitted<S>,
    service: impl HttpService,
    has_asked: CancellationToken,
    stop: CancellationToken,
) where
    S: Socket + tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static,
{
    let left = io
        .stream
        .detects_hangup()
        .and_then(|fd| engine::hung_up(fd).ok());
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().half_close(left.is_some());
    builder.http2().enable_connect_protocol();
    if left.is_none() {
        let mut http1 = builder.http1();
        http1
            .timer(TokioTimer::new())
            .header_read_timeout(NEXT_REQUEST_TIMEOUT);
    }
    let certificates = ClientCertificates(io.stream.certificates().into());
    let service = service.map_request(move |mut request: Request<Incoming>| {
        has_asked.cancel();
        request.extensions_mut().insert(certificates.clone());
        request.map(Body::new)
    });
    // With a box, hyper's server is compiled once for each kind of socket, whatever it serves.
    let service = TowerToHyperService::new(service.boxed_clone());
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(io), service);
    let mut connection = pin!(connection);
    let served = async {
        tokio::select! {
            served = connection.as_mut() => return served,
            () = stop.cancelled() => connection.as_mut().graceful_shutdown(),
        }
        connection.await
    };
    let left = async {
        match left {
            Some(left) => left.await,
            None => pending().await,
        }
    };
    tokio::select! {
        served = served => if let Err(error) = served {
            tracing::trace!(%error, "connection failed");
        },
        () = left => tracing::trace!("client left"),
    }
}
