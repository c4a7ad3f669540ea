//! The node's side: connections that managers have opened.

use std::future::pending;
use std::io;

use axum::serve::Listener;
use swarm_node::{Asker, Connections};
use tokio::net::UnixStream;
use tokio::sync::mpsc;

pub struct ManagerListener(mpsc::Receiver<(UnixStream, Asker)>);

impl ManagerListener {
    pub fn new() -> (Connections, Self) {
        let (sender, receiver) = mpsc::channel(64);
        (sender, Self(receiver))
    }
}

impl Listener for ManagerListener {
    type Io = UnixStream;
    type Addr = Asker;

    async fn accept(&mut self) -> (UnixStream, Asker) {
        match self.0.recv().await {
            Some(connection) => connection,
            None => pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<Asker> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
