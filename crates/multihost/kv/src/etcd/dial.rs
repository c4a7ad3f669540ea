//! Connects to the first of several servers that answers.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Less than five seconds between two pings, and etcd closes the connection.
const PING_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Servers {
    addresses: Vec<String>,
    tls: Option<Arc<ClientConfig>>,
    /// Place in `addresses` of the server to try first.
    first: AtomicUsize,
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

impl Servers {
    pub fn new(addresses: Vec<String>, tls: Option<Arc<ClientConfig>>) -> Self {
        Self {
            addresses,
            tls,
            first: AtomicUsize::new(0),
        }
    }

    pub fn count(&self) -> usize {
        self.addresses.len()
    }

    /// Prefers the next server: the present one answers, but cannot serve us.
    pub fn skip(&self) {
        self.first.fetch_add(1, Relaxed);
    }

    /// Returns a channel that connects when it is first used, and again after each interruption.
    pub fn channel(self: &Arc<Self>) -> Channel {
        let servers = self.clone();
        let connector = tower::service_fn(move |_: Uri| {
            let servers = servers.clone();
            async move { servers.connect().await.map(TokioIo::new) }
        });
        Endpoint::from_static("http://etcd")
            .connect_timeout(CONNECT_TIMEOUT * 2)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(CONNECT_TIMEOUT)
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(connector)
    }

    async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        let mut last = io::Error::other("no servers");
        let first = self.first.load(Relaxed);
        for place in first..first + self.addresses.len() {
            let address = &self.addresses[place % self.addresses.len()];
            let attempt = timeout(CONNECT_TIMEOUT, self.connect_to(address));
            match attempt.await.unwrap_or_else(|late| Err(late.into())) {
                Ok(stream) => {
                    self.first.store(place, Relaxed);
                    return Ok(stream);
                }
                Err(error) => last = io::Error::new(error.kind(), format!("{address}: {error}")),
            }
        }
        Err(last)
    }

    async fn connect_to(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        let (host, port) = host_port::split(address)?;
        let tcp = TcpStream::connect((host, port)).await?;
        tcp.set_nodelay(true)?;
        let Some(tls) = &self.tls else {
            return Ok(Box::new(tcp));
        };
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let tls = TlsConnector::from(tls.clone()).connect(name, tcp).await?;
        Ok(Box::new(tls))
    }
}
