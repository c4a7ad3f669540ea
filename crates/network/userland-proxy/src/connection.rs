//! Passes on one connection: unchanged to a container's port, or with a PROXY header to a task.

use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use cnm::mark_for;
use netstate::ConntrackLookup;
use peers::ProxyHeader;
use rustix::net::sockopt;
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};

use crate::proxy_header::proxy_header;
use crate::splice::copy;

/// How long to wait for a connection to a task. Only a failed node takes that long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Passes on a connection to an address until both sides have closed it.
pub async fn forward(client: TcpStream, to: SocketAddr) -> io::Result<()> {
    let forwarded = async {
        let connect = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(to));
        let server = connect.await.map_err(io::Error::from)??;
        copy_both_ways(&client, &server, &[]).await
    };
    let forwarded = forwarded.await;
    if forwarded.is_err() {
        reset(&client);
    }
    forwarded
}

/// Passes on a connection to a task, with a PROXY header, until both sides have closed it. On a failure, both connections
/// are reset instead of closed, so that each side can tell.
pub async fn forward_with_header(
    client: TcpStream,
    version: ProxyHeader,
    origins: &Mutex<ConntrackLookup>,
) -> io::Result<()> {
    let forwarded = to_task(&client, version, origins).await;
    if forwarded.is_err() {
        reset(&client);
    }
    forwarded
}

async fn to_task(
    client: &TcpStream,
    version: ProxyHeader,
    origins: &Mutex<ConntrackLookup>,
) -> io::Result<()> {
    let (local, from, asked) = addresses(client, origins)?;
    // An update may have replaced the last task of this version since the client connected.
    let others = ProxyHeader::ALL.into_iter().filter(|v| *v != version);
    for version in [version].into_iter().chain(others).map(Some).chain([None]) {
        let connect = connect(local, mark_for(version, from.ip()));
        let task = match tokio::time::timeout(CONNECT_TIMEOUT, connect).await? {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => continue,
            task => task?,
        };
        let header = version.map(|version| proxy_header(version, from, asked));
        return copy_both_ways(client, &task, &header.unwrap_or_default()).await;
    }
    Err(io::ErrorKind::ConnectionRefused.into())
}

/// Sends `first` to the server, then copies in both directions until both sides have closed the connection.
async fn copy_both_ways(client: &TcpStream, server: &TcpStream, first: &[u8]) -> io::Result<()> {
    let both = async {
        for side in [client, server] {
            side.set_nodelay(true)?;
            SockRef::from(side).set_keepalive(true)?;
        }
        write_all(server, first).await?;
        tokio::try_join!(copy(client, server), copy(server, client))
    };
    let ended = both.await;
    if ended.is_err() {
        reset(server);
    }
    ended.map(drop)
}

async fn write_all(to: &TcpStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        to.writable().await?;
        match to.try_write(bytes) {
            Ok(written) => bytes = bytes.get(written..).unwrap_or_default(),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns the address in this namespace to which the connection was translated, the client's address, and the address to
/// which the client connected.
fn addresses(
    client: &TcpStream,
    origins: &Mutex<ConntrackLookup>,
) -> io::Result<(SocketAddr, SocketAddr, SocketAddr)> {
    let peer = client.peer_addr()?;
    let local: SocketAddr = match peer.is_ipv4() {
        true => sockopt::ip_original_dst(client)?.into(),
        false => sockopt::ipv6_original_dst(client)?.into(),
    };
    let origin = {
        let mut origins = origins.lock().unwrap_or_else(PoisonError::into_inner);
        origins.original(local, peer).map_err(io::Error::other)?
    };
    // A connection that the host's connection tracking does not know was not translated there.
    let (client, asked) = origin.unwrap_or((peer, local));
    Ok((local, client, asked))
}

/// Connects to a task that wants this header. The mark makes the kernel choose one.
async fn connect(local: SocketAddr, mark: u32) -> io::Result<TcpStream> {
    let socket = match local.is_ipv4() {
        true => TcpSocket::new_v4(),
        false => TcpSocket::new_v6(),
    }?;
    SockRef::from(&socket).set_mark(mark)?;
    socket.connect(local).await
}

pub fn reset(stream: &TcpStream) {
    if let Err(error) = SockRef::from(stream).set_linger(Some(Duration::ZERO)) {
        tracing::debug!(%error, "failed to reset a connection: closing it instead");
    }
}
