//! Accepts and limits the connections to port 2377, and speaks HTTP/2 on them. Failures are logged
//! at DEBUG level, since anybody can send garbage to an open port.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use admission::{Clients, Limit, Source, Strangers};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::debug;

use super::gate::Gate;
use crate::ca::MANAGER;
use crate::engine_stream::Engines;
use crate::limits::{CONNECTION_WINDOW, WORKER_STREAM_WINDOW};
use crate::tls::listen::{TlsClient, handshake};
use crate::tls::{ENGINE_PROTOCOL, Live};

const HANDSHAKES: Limit = Limit {
    name: "swarm port, TLS handshakes",
    per_source: 128,
    total: 1024,
};
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Guests have no certificate that counts. They may be nodes that want to join.
const GUESTS: Limit = Limit {
    name: "swarm port, clients without a certificate",
    per_source: 128,
    total: 512,
};
/// A joining node makes a few calls; Docker's waits up to 30 s between two of them.
const GUEST_TIMEOUT: Duration = Duration::from_secs(120);
const GUEST_CALLS: u32 = 4;
const GUEST_HEADERS: u32 = 4 << 10;
/// Bytes that a guest may send ahead. HTTP/2 has no smaller window for a connection.
const GUEST_WINDOW: u32 = 65_535;

/// Nodes are counted by id, so any number of them can share an address.
const WORKERS: Limit = Limit {
    name: "swarm port, workers",
    per_source: 64,
    total: 16_384,
};
const WORKER_CALLS: u32 = 1024;
/// A manager forwards the calls of all its workers, at worst each on a connection of its own.
const MANAGERS: Limit = Limit {
    name: "swarm port, managers",
    per_source: 4096,
    total: 16_384,
};

/// How long open calls may take to end when the server stops, or their node was removed.
const GRACE: Duration = Duration::from_secs(2);
const KEEPALIVE: Duration = Duration::from_secs(30);

struct Connections {
    gate: Gate,
    engines: Engines,
    guests: Strangers,
    workers: Clients,
    managers: Clients,
    stop: CancellationToken,
}

/// Serves until `stop`. Returns when the port is free and all connections have ended.
pub(super) async fn serve(
    listener: TcpListener,
    live: Live,
    gate: Gate,
    engines: Engines,
    stop: CancellationToken,
) {
    let handshakes = Strangers::new(HANDSHAKES);
    let connections = Arc::new(Connections {
        gate,
        engines,
        guests: Strangers::new(GUESTS),
        workers: Clients::new(WORKERS),
        managers: Clients::new(MANAGERS),
        stop: stop.clone(),
    });
    let tasks = TaskTracker::new();
    let next = || stop.run_until_cancelled(admission::accept(|| listener.accept()));
    while let Some((tcp, addr)) = next().await {
        let tls = handshake(tcp, addr, live.clone());
        let tls = handshakes.run(addr.into(), HANDSHAKE_TIMEOUT, tls);
        let connections = connections.clone();
        tasks.spawn(boxed::future(async move {
            let served = match connections.stop.run_until_cancelled(tls).await {
                Some(Ok(Ok((stream, peer)))) => connections.admit(stream, peer).await,
                Some(Ok(Err(error)) | Err(error)) => Err(error),
                None => Ok(()),
            };
            if let Err(error) = served {
                debug!(%addr, %error, "connection to the swarm port failed");
            }
        }));
    }
    drop(listener);
    tasks.close();
    tasks.wait().await;
}

impl Connections {
    /// Serves a connection within the limits for its kind of client.
    async fn admit(&self, stream: TlsStream<TcpStream>, peer: TlsClient) -> io::Result<()> {
        let mut http = http2::Builder::new(TokioExecutor::new());
        http.timer(TokioTimer::new()).keep_alive_interval(KEEPALIVE);
        let Some(node) = peer.subject.as_ref().filter(|_| self.gate.knows(&peer)) else {
            http.max_concurrent_streams(GUEST_CALLS)
                .max_header_list_size(GUEST_HEADERS)
                .initial_connection_window_size(GUEST_WINDOW)
                .initial_stream_window_size(GUEST_WINDOW);
            let served = self.speak(http, stream, &peer, self.stop.cancelled());
            let source = peer.addr.into();
            return self.guests.run(source, GUEST_TIMEOUT, served).await?;
        };
        let (clients, calls) = if node.role == MANAGER {
            (&self.managers, None)
        } else {
            http.initial_stream_window_size(WORKER_STREAM_WINDOW);
            (&self.workers, Some(WORKER_CALLS))
        };
        http.initial_connection_window_size(CONNECTION_WINDOW);
        http.max_concurrent_streams(calls);
        let permit = clients.admit(Source::Name(node.node_id.as_str().into()));
        let _permit = permit.ok_or_else(|| io::Error::other("too many connections"))?;
        let end = async {
            self.stop
                .run_until_cancelled(self.gate.removal(&peer))
                .await;
        };
        if stream.get_ref().1.alpn_protocol() == Some(ENGINE_PROTOCOL) {
            return self.engines.keep(&node.node_id, stream, end).await;
        }
        self.speak(http, stream, &peer, end).await
    }

    /// Answers calls until the client closes the connection, or shortly after `end`.
    async fn speak(
        &self,
        http: http2::Builder<TokioExecutor>,
        stream: TlsStream<TcpStream>,
        peer: &TlsClient,
        end: impl Future<Output = ()>,
    ) -> io::Result<()> {
        let service = service_fn(|request| {
            let answer = self.gate.clone().call(peer.clone(), request);
            async move { Ok::<_, Infallible>(answer.await) }
        });
        let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
        tokio::select! {
            served = connection.as_mut() => return served.map_err(io::Error::other),
            () = end => connection.as_mut().graceful_shutdown(),
        }
        timeout(GRACE, connection).await?.map_err(io::Error::other)
    }
}
