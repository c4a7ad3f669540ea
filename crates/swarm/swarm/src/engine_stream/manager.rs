//! The manager's side: keeps the nodes' connections, and opens streams on them.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use h2::client::SendRequest;
use hyper::Request;
use hyper::body::Bytes;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use super::pipe::{self, Reader, Stream, Writer};

/// How long to wait for a node that has just joined or restarted.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The connection of each node, by its id. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Engines(watch::Sender<BTreeMap<String, Arc<Engine>>>);

struct Engine {
    streams: SendRequest<Bytes>,
    replaced: CancellationToken,
}

impl Engines {
    /// Keeps a node's connection until it breaks, the node makes another, or `end` returns.
    pub async fn keep(
        &self,
        node_id: &str,
        mut io: TlsStream<TcpStream>,
        end: impl Future<Output = ()>,
    ) -> io::Result<()> {
        let (tcp, session) = io.get_mut();
        pipe::shorten_queues(tcp, session)?;
        let handshake = h2::client::Builder::new()
            .enable_push(false)
            .initial_window_size(pipe::STREAM_WINDOW)
            .initial_connection_window_size(pipe::CONNECTION_WINDOW)
            .max_frame_size(pipe::MAX_FRAME)
            .max_header_list_size(pipe::MAX_HEADERS)
            // Data of a stream that a client has left must not count against the connection.
            .max_local_error_reset_streams(None)
            .handshake(io);
        let (streams, mut connection) = handshake.await.map_err(io::Error::other)?;
        let replaced = CancellationToken::new();
        let engine = Arc::new(Engine { streams, replaced });
        self.0.send_modify(|engines| {
            if let Some(former) = engines.insert(node_id.to_owned(), engine.clone()) {
                former.replaced.cancel();
            }
        });
        let silence = pipe::silence(connection.ping_pong());
        let ended = tokio::select! {
            ended = connection => ended.map_err(io::Error::other),
            error = silence => Err(error),
            () = engine.replaced.cancelled() => Ok(()),
            () = end => Ok(()),
        };
        self.0.send_modify(|engines| {
            if !engine.replaced.is_cancelled() {
                engines.remove(node_id);
            }
        });
        ended
    }

    pub fn is_connected(&self, node_id: &str) -> bool {
        self.0.borrow().contains_key(node_id)
    }

    pub async fn open(&self, node_id: &str) -> io::Result<Stream> {
        let mut engines = self.0.subscribe();
        let connected = engines.wait_for(|engines| engines.contains_key(node_id));
        let streams = match timeout(CONNECT_TIMEOUT, connected).await {
            Ok(Ok(engines)) => engines[node_id].streams.clone(),
            _ => return Err(io::Error::other("it has no connection to this manager")),
        };
        let request = Request::post("https://node/engine").body(());
        let request = request.map_err(io::Error::other)?;
        let open = async {
            let (response, send) = streams.ready().await?.send_request(request, false)?;
            let reader = Reader::new(response.await?.into_body());
            Ok::<_, h2::Error>(tokio::io::join(reader, Writer(send)))
        };
        let opened = timeout(pipe::ANSWER_TIMEOUT, open).await?;
        opened.map_err(io::Error::other)
    }
}
