//! The server's side of the TLS handshake on port 2377.

use std::io;
use std::net::SocketAddr;

use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::Live;
use crate::certificate::{Leaf, Subject};

/// The client of a connection, according to its certificate.
#[derive(Clone, Debug)]
pub(crate) struct TlsClient {
    pub addr: SocketAddr,
    pub subject: Option<Subject>,
}

pub(crate) async fn handshake(
    tcp: TcpStream,
    addr: SocketAddr,
    live: Live,
) -> io::Result<(TlsStream<TcpStream>, TlsClient)> {
    tcp.set_nodelay(true)?;
    let acceptor = TlsAcceptor::from(live.get().server.clone());
    let stream = acceptor.accept(tcp).await?;
    let certificate = stream.get_ref().1.peer_certificates();
    let subject = match certificate.and_then(<[_]>::first) {
        Some(der) => Some(Leaf::from_der(der).map_err(io::Error::other)?.subject),
        None => None,
    };
    Ok((stream, TlsClient { addr, subject }))
}
