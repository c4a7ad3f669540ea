//! Connects to a manager.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::limits::CONNECTION_WINDOW;
use crate::rpc::RPC_TIMEOUT;

/// How long an address has to answer before the next one is tried as well.
const HEAD_START: Duration = Duration::from_millis(300);

/// Opens a gRPC channel. Connects at once, so that an unreachable manager is reported now. `addr` is `host:port`. The server's
/// certificate must be valid for `name`, unless `tls` accepts any.
pub(crate) async fn connect(
    addr: &str,
    tls: Arc<ClientConfig>,
    name: &'static str,
) -> Result<Channel, Status> {
    channel(addr, dial(addr, tls, name).await?, None).await
}

/// Like [`connect`], for a channel that is kept while it is idle. A call opens a new connection if the last one has ended.
pub(crate) async fn connect_lasting(
    addr: &str,
    tls: impl Fn() -> Arc<ClientConfig> + Send + 'static,
    name: &'static str,
) -> Result<Channel, Status> {
    let first = dial(addr, tls(), name).await?;
    let target = addr.to_owned();
    channel_with(addr, first, None, move || {
        let target = target.clone();
        let tls = tls();
        async move { dial(&target, tls, name).await }
    })
    .await
}

async fn dial(
    addr: &str,
    tls: Arc<ClientConfig>,
    name: &'static str,
) -> Result<TlsStream<TcpStream>, Status> {
    let tcp = connect_tcp(Route::to(addr));
    within_deadline(addr, async { handshake(tcp.await?, tls, name).await }).await
}

/// Limits the time for connecting to `addr`.
pub(crate) async fn within_deadline<T>(
    addr: &str,
    connecting: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    timeout(RPC_TIMEOUT, connecting)
        .await
        .map_err(|_| unavailable(format!("Error while dialing: dial tcp {addr}: i/o timeout")))?
}

/// The channel uses this connection only: when it breaks, the session that uses it ends too. `stream_window` replaces
/// the default for the bytes that one call may receive ahead.
pub(crate) async fn channel(
    addr: &str,
    io: TlsStream<TcpStream>,
    stream_window: Option<u32>,
) -> Result<Channel, Status> {
    channel_with(addr, io, stream_window, || async {
        Err(Status::unavailable("the connection is closed"))
    })
    .await
}

async fn channel_with<F>(
    addr: &str,
    first: TlsStream<TcpStream>,
    stream_window: Option<u32>,
    next: impl Fn() -> F + Send + 'static,
) -> Result<Channel, Status>
where
    F: Future<Output = Result<TlsStream<TcpStream>, Status>> + Send + 'static,
{
    let endpoint = Endpoint::from_shared(format!("https://{addr}"))
        .map_err(|error| Status::invalid_argument(format!("address {addr}: {error}")))?
        .initial_stream_window_size(stream_window)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .tcp_nodelay(true);
    let mut first = Some(first);
    let connector = tower::service_fn(move |_: Uri| {
        let io = first.take().ok_or_else(&next);
        async move {
            let io = match io {
                Ok(first) => Ok(first),
                Err(next) => next.await,
            };
            let reset =
                |status: Status| std::io::Error::new(ErrorKind::ConnectionReset, status.message());
            io.map(TokioIo::new).map_err(reset)
        }
    });
    endpoint
        .connect_with_connector(connector)
        .await
        .map_err(|error| unavailable(error.to_string()))
}

/// Connects by the first route that answers, and returns its index. As in Happy Eyeballs, each
/// attempt starts shortly after the one before, so that silent addresses cost little time.
pub(crate) async fn race(routes: Vec<Route>) -> Result<(usize, TcpStream), Status> {
    let mut waiting = routes.into_iter().enumerate();
    let mut attempts = FuturesUnordered::new();
    let mut failure = None;
    loop {
        if let Some((index, route)) = waiting.next() {
            attempts.push(async move {
                let addr = route.addr.clone();
                let tcp = within_deadline(&addr, connect_tcp(route)).await;
                tcp.map(|tcp| (index, tcp))
            });
        }
        match timeout(retry::jittered(HEAD_START), attempts.next()).await {
            Ok(Some(Ok(connected))) => return Ok(connected),
            Ok(Some(Err(status))) => failure = failure.or(Some(status)),
            Ok(None) => return Err(failure.unwrap_or_else(|| unavailable("no address".into()))),
            Err(_) => {}
        }
    }
}

/// One way to a manager.
pub struct Route {
    /// `host:port`.
    pub(crate) addr: String,
    /// The socket to use for an address in the tunnel, which has its own network namespace.
    pub(crate) socket: Option<TcpSocket>,
}

impl Route {
    pub(crate) fn to(addr: &str) -> Self {
        Self {
            addr: addr.to_owned(),
            socket: None,
        }
    }
}

pub(crate) async fn connect_tcp(Route { addr, socket }: Route) -> Result<TcpStream, Status> {
    let connected = match (socket, addr.parse()) {
        (Some(socket), Ok(addr)) => socket.connect(addr).await,
        _ => TcpStream::connect(&addr).await,
    };
    connected.map_err(|error| {
        let reason = match error.kind() {
            ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
            ErrorKind::HostUnreachable => "connect: no route to host".to_owned(),
            ErrorKind::NetworkUnreachable => "connect: network is unreachable".to_owned(),
            _ => error.to_string(),
        };
        unavailable(format!("Error while dialing: dial tcp {addr}: {reason}"))
    })
}

/// Starts TLS, without any protocol on top of it.
pub(crate) async fn handshake(
    tcp: TcpStream,
    tls: Arc<ClientConfig>,
    name: &'static str,
) -> Result<TlsStream<TcpStream>, Status> {
    let failed = |error: String| unavailable(format!("authentication handshake failed: {error}"));
    tcp.set_nodelay(true).map_err(|e| failed(e.to_string()))?;
    let name = ServerName::try_from(name).map_err(|e| failed(e.to_string()))?;
    TlsConnector::from(tls)
        .connect(name, tcp)
        .await
        .map_err(|error| failed(error.to_string()))
}

fn unavailable(reason: String) -> Status {
    Status::unavailable(format!("connection error: desc = \"transport: {reason}\""))
}
