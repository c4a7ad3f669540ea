//! Listening sockets with a common limit for their connections.

use std::io;
use std::net::SocketAddr;

use admission::{Clients, Limit};
use anyhow::{Context as _, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tracing::debug;

use crate::connection::reset;

/// File descriptors per connection: two sockets, and a pipe for each direction.
const FILES_PER_CONNECTION: u64 = 6;
const OTHER_FILES: u64 = 64;
const MAX_CONNECTIONS: u64 = 32 << 10;
const BACKLOG: i32 = 4096;

/// Raises the limit of open files, and admits as many connections as it allows.
pub fn clients(name: &'static str) -> Result<Clients> {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    setrlimit(Resource::Nofile, raised).context("cannot raise the limit of open files")?;
    let files = limit.maximum.unwrap_or(u64::MAX);
    let max = (files.saturating_sub(OTHER_FILES) / FILES_PER_CONNECTION).clamp(1, MAX_CONNECTIONS);
    let total = usize::try_from(max)?;
    // One source may be a load balancer. `Clients` keeps a quarter free for the others.
    Ok(Clients::new(Limit {
        name,
        per_source: total,
        total,
    }))
}

/// Listens at an address. SO_REUSEPORT allows the process of a new version to listen at the same time, until it has taken
/// over. With the sysctl `tcp_migrate_req` no connection is lost.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    open(address, true)
}

/// Fails if another program listens there, also one with SO_REUSEPORT, which would lose half of its clients.
pub fn listen_alone(address: SocketAddr) -> io::Result<TcpListener> {
    open(address, false)
}

fn open(address: SocketAddr, is_shared: bool) -> io::Result<TcpListener> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(is_shared)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Calls `forward` with each connection that is admitted, and resets the others.
pub async fn accept<F: Future<Output = io::Result<()>> + Send + 'static>(
    listener: TcpListener,
    clients: Clients,
    forward: impl Fn(TcpStream) -> F,
) {
    loop {
        let (client, from) = admission::accept(|| listener.accept()).await;
        let Some(permit) = clients.admit(from.into()) else {
            reset(&client);
            continue;
        };
        let forwarding = forward(client);
        tokio::spawn(async move {
            if let Err(error) = forwarding.await {
                debug!(%error, "connection to a published port failed");
            }
            drop(permit);
        });
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpSocket;

    use super::*;

    /// Returns the connection if it is served.
    async fn connect(from: [u8; 4], to: SocketAddr) -> io::Result<TcpStream> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((from, 0).into())?;
        let mut stream = socket.connect(to).await?;
        tokio::time::timeout(Duration::from_secs(120), stream.read_u8()).await??;
        Ok(stream)
    }

    #[tokio::test]
    async fn source_beyond_its_share_is_reset_and_others_are_served() {
        let listener = listen(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        let clients = Clients::new(Limit {
            name: "test",
            per_source: 8,
            total: 8,
        });
        let greet = |mut client: TcpStream| async move {
            client.write_u8(1).await?;
            client.read_u8().await.map(drop)
        };
        tokio::spawn(accept(listener, clients.clone(), greet));
        let mut open = Vec::new();
        for _ in 0..6 {
            open.push(connect([127, 0, 0, 2], address).await.unwrap());
        }
        let refused = connect([127, 0, 0, 2], address).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionReset);
        connect([127, 0, 0, 3], address).await.unwrap();
        drop(open);
        clients.drained().await;
        connect([127, 0, 0, 2], address).await.unwrap();
    }
}
