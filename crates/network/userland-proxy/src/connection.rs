//! Passes on one connection: to a container's port, or to a task, with a PROXY header if that wants one.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use cnm::{RelayedPort, mark_for, relay_source, relayed_address};
use netstate::ConntrackLookup;
use netstate::socket::set_option;
use parking_lot::Mutex;
use peers::ProxyHeader;
use rustix::net::sockopt;
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};

use crate::forward_rules::check_admitted;
use crate::ipv4_rules::{self, is_from_host};
use crate::proxy_header::proxy_header;
use crate::splice::copy;

/// How long to wait for a connection to a task. Only a failed node takes that long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Passes on a connection to a container or a service until both sides have closed it.
pub async fn forward(client: TcpStream, port: RelayedPort) -> io::Result<()> {
    let forwarded = async {
        let ends = (client.peer_addr()?, client.local_addr()?);
        check_admitted(&port, ends.0, ends.1)?;
        ipv4_rules::check(&port, ends.0, ends.1).await?;
        if let Some(sandbox) = &port.ingress_sandbox {
            return to_task(&client, ends, None, port.to, || socket_in(sandbox, ends.0)).await;
        }
        let socket = if port.to.is_ipv4() {
            TcpSocket::new_v4()?
        } else {
            TcpSocket::new_v6()?
        };
        if port.has_source_nat && !is_from_host(ends.0, ends.1) {
            bind(&socket, relay_source(ends.0.ip()))?;
        }
        let connect = tokio::time::timeout(CONNECT_TIMEOUT, socket.connect(port.to));
        let server = connect.await.map_err(io::Error::from)??;
        copy_both_ways(&client, &server, &[]).await
    };
    forwarded.await.inspect_err(|_| reset(&client))
}

/// Opens a socket in the ingress sandbox, at the IPv4 address that stands for this client.
fn socket_in(sandbox: &Path, client: SocketAddr) -> io::Result<TcpSocket> {
    let socket = netstate::run_in_netns(sandbox, TcpSocket::new_v4).map_err(io::Error::other)??;
    bind(&socket, relayed_address(client.ip()))?;
    Ok(socket)
}

/// Leaves the choice of a port to `connect`, which can reuse those of closed connections.
fn bind(socket: &TcpSocket, source: Ipv4Addr) -> io::Result<()> {
    set_option(socket, libc::IPPROTO_IP, libc::IP_BIND_ADDRESS_NO_PORT, 1)?;
    socket.bind((source, 0).into())
}

/// Passes on a connection to a task, with a PROXY header, until both sides have closed it. On a failure, both connections
/// are reset instead of closed, so that each side can tell.
pub async fn forward_with_header(
    client: TcpStream,
    version: ProxyHeader,
    origins: &Mutex<ConntrackLookup>,
) -> io::Result<()> {
    let forwarded = async {
        let (local, from, asked) = addresses(&client, origins)?;
        let open = if local.is_ipv4() {
            TcpSocket::new_v4
        } else {
            TcpSocket::new_v6
        };
        to_task(&client, (from, asked), Some(version), local, open).await
    };
    forwarded.await.inspect_err(|_| reset(&client))
}

/// Connects to a published port of the ingress sandbox, where the mark makes the kernel choose a task that wants the `expected`
/// header. If there is none, as after an update, it tries the other tasks.
async fn to_task(
    client: &TcpStream,
    (from, asked): (SocketAddr, SocketAddr),
    expected: Option<ProxyHeader>,
    port: SocketAddr,
    open: impl Fn() -> io::Result<TcpSocket>,
) -> io::Result<()> {
    let mut versions = [Some(ProxyHeader::V1), Some(ProxyHeader::V2), None];
    versions.sort_by_key(|version| *version != expected);
    for version in versions {
        let socket = open()?;
        SockRef::from(&socket).set_mark(mark_for(version, from.ip()))?;
        let task = match tokio::time::timeout(CONNECT_TIMEOUT, socket.connect(port)).await? {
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
        let mut origins = origins.lock();
        origins.original(local, peer).map_err(io::Error::other)?
    };
    // A connection that the host's connection tracking does not know was not translated there.
    let (client, asked) = origin.unwrap_or((peer, local));
    Ok((local, client, asked))
}

pub fn reset(stream: &TcpStream) {
    if let Err(error) = SockRef::from(stream).set_linger(Some(Duration::ZERO)) {
        tracing::debug!(%error, "failed to reset a connection: closing it instead");
    }
}
