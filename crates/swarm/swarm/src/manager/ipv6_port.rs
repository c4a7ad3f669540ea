//! While the swarm has its tunnel, a manager that listens on all IPv4 addresses listens on IPv6 as
//! well, for workers that have nothing else.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};

use tokio::net::{TcpListener, TcpSocket};
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::anywhere::Switch;
use crate::replica::grpc_store::ClusterStore;

const BACKLOG: u32 = 1024;

/// Calls `serve` each time the tunnel starts. Returns after `stop`, when the port is free.
pub(super) async fn run<F: Future<Output = ()>>(
    cluster: ClusterStore,
    port: u16,
    stop: CancellationToken,
    serve: impl Fn(TcpListener, CancellationToken) -> F,
) {
    let until = |is_off| stop.run_until_cancelled(wait_for_switch(&cluster, is_off));
    while until(false).await.flatten().is_some() {
        let close = CancellationToken::new();
        let served = async {
            match listen(port) {
                Ok(listener) => serve(listener, close.clone()).await,
                Err(error) => info!(port, %error, "this manager cannot listen on IPv6"),
            }
        };
        let switched_off = async {
            let switched = until(true).await.flatten();
            close.cancel();
            switched
        };
        if let ((), None) = tokio::join!(served, switched_off) {
            return;
        }
    }
}

/// Returns `None` when the store is closed.
async fn wait_for_switch(cluster: &ClusterStore, is_off: bool) -> Option<()> {
    let mut commits = cluster.watch();
    while Switch::of(&cluster.view()).is_off() != is_off {
        commits.next().await?;
    }
    Some(())
}

fn listen(port: u16) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v6()?;
    socket2::SockRef::from(&socket).set_only_v6(true)?;
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))?;
    socket.listen(BACKLOG)
}
