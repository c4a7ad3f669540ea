//! The node's side: connects to a manager, and turns its streams into connections to the API.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use h2::RecvStream;
use h2::server::SendResponse;
use hyper::Response;
use hyper::body::Bytes;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::pipe::{self, Reader, Writer};
use crate::ca::{Identity, MANAGER};
use crate::certificate::Leaf;
use crate::tls::{ENGINE_PROTOCOL, dial};

const BUFFER: usize = 32 << 10;

/// The manager that has opened a connection.
#[derive(Clone, Debug)]
pub struct Asker {
    pub node_id: String,
    pub certificates: Arc<[CertificateDer<'static>]>,
}

/// Leads to the API's server. A Unix socket tells the end of a client's input from its leaving.
pub type Connections = mpsc::Sender<(UnixStream, Asker)>;

/// Serves the manager `manager_id` by one of `routes` until the connection ends. Fails with
/// `Unsupported` if the manager is Docker's.
pub(crate) async fn offer(
    identity: &Identity,
    manager_id: &str,
    routes: Vec<dial::Route>,
    api: &Connections,
) -> io::Result<()> {
    let mut config = (*identity.live.get().client).clone();
    config.alpn_protocols.insert(0, ENGINE_PROTOCOL.into());
    let (_, tcp) = dial::race(routes).await.map_err(io::Error::other)?;
    let tls = dial::handshake(tcp, Arc::new(config), MANAGER);
    let tls = timeout(pipe::ANSWER_TIMEOUT, tls).await?;
    let mut tls = tls.map_err(io::Error::other)?;
    let (tcp, session) = tls.get_mut();
    pipe::shorten_queues(tcp, session)?;
    if session.alpn_protocol() != Some(ENGINE_PROTOCOL) {
        let _ = tls.shutdown().await;
        return Err(io::ErrorKind::Unsupported.into());
    }
    let asker = Asker {
        node_id: manager_id.to_owned(),
        certificates: session.peer_certificates().unwrap_or_default().into(),
    };
    check(&asker, &identity.cluster_id)?;

    let handshake = h2::server::Builder::new()
        .max_concurrent_streams(pipe::MAX_STREAMS)
        // Clients may leave faster than a busy node accepts their streams.
        .max_pending_accept_reset_streams(pipe::MAX_STREAMS as usize)
        .max_local_error_reset_streams(None)
        .initial_window_size(pipe::STREAM_WINDOW)
        .initial_connection_window_size(pipe::CONNECTION_WINDOW)
        .max_frame_size(pipe::MAX_FRAME)
        .max_header_list_size(pipe::MAX_HEADERS)
        .handshake(tls);
    let connection = timeout(pipe::ANSWER_TIMEOUT, handshake).await?;
    let mut connection = connection.map_err(io::Error::other)?;
    let mut silence = pin!(pipe::silence(connection.ping_pong()));
    let mut streams = JoinSet::new();
    loop {
        tokio::select! {
            accepted = connection.accept() => {
                let Some(Ok((request, respond))) = accepted else {
                    return Ok(());
                };
                streams.spawn(boxed::future(connect(request.into_body(), respond, asker.clone(), api.clone())));
            }
            Some(_) = streams.join_next() => {}
            _ = &mut silence => return Ok(()),
        }
    }
}

/// The certificate of a removed manager stays valid, so its role alone proves nothing.
fn check(asker: &Asker, cluster_id: &str) -> io::Result<()> {
    let certificate = asker.certificates.first();
    let certificate = certificate.ok_or(io::ErrorKind::PermissionDenied)?;
    let leaf = Leaf::from_der(certificate).map_err(io::Error::other)?;
    let subject = leaf.subject;
    if subject.node_id != asker.node_id
        || subject.role != MANAGER
        || subject.cluster_id != cluster_id
    {
        let reason = format!("node {} has answered in its place", subject.node_id);
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
    }
    Ok(())
}

/// Copies between a stream and the API until both directions have ended, or the manager hangs up.
async fn connect(
    input: RecvStream,
    mut respond: SendResponse<Bytes>,
    asker: Asker,
    api: Connections,
) -> io::Result<()> {
    let (mut socket, served) = UnixStream::pair()?;
    api.send((served, asker)).await.map_err(io::Error::other)?;
    let output = respond.send_response(Response::new(()), false);
    let mut output = Writer(output.map_err(io::Error::other)?);
    let (mut from_api, mut to_api) = socket.split();
    let mut receive = pin!(async {
        let mut input = BufReader::with_capacity(BUFFER, Reader::new(input));
        // An API that has stopped reading may still have an answer.
        let _ = tokio::io::copy_buf(&mut input, &mut to_api).await;
        let _ = to_api.shutdown().await;
    });
    {
        let mut send = pin!(async {
            let mut buffer = vec![0; BUFFER];
            loop {
                let length = tokio::select! {
                    read = from_api.read(&mut buffer) => read.unwrap_or(0),
                    () = output.reset() => return Ok(()),
                };
                if length == 0 {
                    return output.shutdown().await;
                }
                output.write_all(&buffer[..length]).await?;
            }
        });
        tokio::select! {
            sent = &mut send => sent?,
            () = &mut receive => return send.await,
        }
    }
    tokio::select! {
        () = receive => Ok(()),
        () = output.reset() => Ok(()),
    }
}
