//! Forwards port 2377 in the tunnel to this node's manager, for nodes that reach it in no other way.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use admission::{Clients, Limit};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::follow::Anywhere;
use crate::addresses::DEFAULT_PORT;

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The manager sees all of these and its own agent at one address. So one node gets less than the
/// handshakes that it allows an address, and cannot displace the others.
const NODES: Limit = Limit {
    name: "swarm port in the tunnel",
    per_source: 64,
    total: 4096,
};
const BACKLOG: u32 = 256;

/// Runs until it is dropped. `manager` is the address at which a manager of this node listens.
pub async fn forward_manager_port(
    anywhere: Arc<Anywhere>,
    manager: SocketAddr,
    is_manager: impl Fn() -> bool,
) {
    let nodes = Clients::new(NODES);
    loop {
        sleep(CHECK_EVERY).await;
        if !is_manager() {
            continue;
        }
        let Some(listener) = listen(&anywhere) else {
            continue;
        };
        let mut connections = JoinSet::new();
        while is_manager() && anywhere.is_on() {
            let accepted = timeout(CHECK_EVERY, listener.accept()).await;
            while connections.try_join_next().is_some() {}
            match accepted {
                Ok(Ok((node, source))) => {
                    if let Some(permit) = nodes.admit(source.into()) {
                        connections.spawn(boxed::future(async move {
                            let _permit = permit;
                            forward(node, manager).await
                        }));
                    }
                }
                Ok(Err(_)) => sleep(CHECK_EVERY).await,
                Err(_) => {}
            }
        }
    }
}

fn listen(anywhere: &Anywhere) -> Option<TcpListener> {
    let socket = anywhere.tcp_socket()?;
    socket.set_reuseaddr(true).ok()?;
    socket
        .bind((Ipv4Addr::UNSPECIFIED, DEFAULT_PORT).into())
        .ok()?;
    socket.listen(BACKLOG).ok()
}

/// Ends when either side closes, so the manager's limits and timeouts also apply here.
async fn forward(mut node: TcpStream, manager: SocketAddr) -> io::Result<u64> {
    // Linux connects the unspecified address to loopback.
    let mut manager = TcpStream::connect(manager).await?;
    node.set_nodelay(true)?;
    manager.set_nodelay(true)?;
    let (mut from_node, mut to_node) = node.split();
    let (mut from_manager, mut to_manager) = manager.split();
    tokio::select! {
        copied = tokio::io::copy(&mut from_node, &mut to_manager) => copied,
        copied = tokio::io::copy(&mut from_manager, &mut to_node) => copied,
    }
}
