//! TLS on TCP sockets.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use admission::{Limit, Source, Strangers, Throttle};
use axum::serve::Listener;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::connection::Socket;

/// How long a client may take for the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HANDSHAKES: Limit = Limit {
    name: "API, TLS handshakes",
    per_source: 128,
    total: 1024,
};

/// Accepts connections whose TLS handshake has succeeded. Handshakes run beside each other, so a slow client delays nobody.
pub struct TlsListener {
    tcp: TcpListener,
    acceptor: TlsAcceptor,
    strangers: Strangers,
    handshakes: JoinSet<Option<(TlsStream<TcpStream>, SocketAddr)>>,
}

impl TlsListener {
    pub fn new(tcp: TcpListener, config: Arc<ServerConfig>) -> Self {
        Self {
            tcp,
            acceptor: config.into(),
            strangers: Strangers::new(HANDSHAKES),
            handshakes: JoinSet::new(),
        }
    }
}

impl Listener for TlsListener {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        loop {
            tokio::select! {
                (stream, client) = admission::accept(|| self.tcp.accept()) => {
                    let handshake = self.acceptor.accept(stream);
                    let handshake = self.strangers.run(client.into(), HANDSHAKE_TIMEOUT, handshake);
                    self.handshakes.spawn(async move {
                        match handshake.await.flatten() {
                            Ok(stream) => Some((stream, client)),
                            Err(error) => {
                                log_failure(client, &error);
                                None
                            }
                        }
                    });
                }
                Some(done) = self.handshakes.join_next() => {
                    if let Ok(Some(connection)) = done {
                        return connection;
                    }
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }
}

/// Warns of a refused certificate at most once a minute. Clients without a certificate are counted
/// apart, so that a port scanner does not hide the reason that a user looks for.
fn log_failure(client: SocketAddr, error: &io::Error) {
    static INVALID: Throttle = Throttle::new();
    static MISSING: Throttle = Throttle::new();
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    if let Some(why) = trust::why_refused(error)
        && INVALID.is_due()
    {
        tracing::warn!(%client, "refused a client of the API: {why}");
    } else if matches!(cause, Some(rustls::Error::NoCertificatesPresented)) && MISSING.is_due() {
        tracing::warn!(%client, "refused a client of the API: it has no certificate from a CA in --tlscacert");
    } else {
        tracing::debug!(%client, %error, "TLS handshake failed");
    }
}

impl Socket for TlsStream<TcpStream> {
    fn source(&self) -> Option<Source> {
        self.get_ref().0.source()
    }

    fn certificates(&self) -> Vec<CertificateDer<'static>> {
        let (_, session) = self.get_ref();
        session.peer_certificates().unwrap_or_default().to_vec()
    }
}
