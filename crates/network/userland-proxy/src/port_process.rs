//! The process that serves published ports in the host's namespace.
//!
//! Its standard input is a listening unix socket. The daemon connects to it and sends the complete list of ports whenever it
//! changes. The process keeps serving while the daemon is gone, and ends shortly after its last port and connection.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admission::Clients;
use anyhow::Result;
use cnm::RelayedPort;
use sidecar::Control;
use tokio::task::JoinHandle;
use tracing::info;

use crate::connection::forward;
use crate::listener::{accept, clients, listen};

/// How long the process waits for another port when it has none.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before a second bind. The daemon has just probed the port, and that socket stays bound
/// while one of the daemon's children is between fork and exec.
const REBIND_PAUSE: Duration = Duration::from_millis(300);

/// Runs until there are neither ports nor connections left.
pub fn serve_ports() -> Result<()> {
    let clients = clients("published ports")?;
    sidecar::runtime()?.block_on(serve(clients))
}

async fn serve(clients: Clients) -> Result<()> {
    let mut control = Control::from_stdin()?;
    rustix::thread::set_name(c"pontoon-ports")?;
    let mut ports = Ports {
        clients: clients.clone(),
        listeners: BTreeMap::new(),
    };
    loop {
        let idle = async {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            clients.drained().await;
        };
        tokio::select! {
            wanted = control.next::<BTreeSet<RelayedPort>>() => {
                let result = ports.set(wanted?).await;
                control.answer(result).await;
            }
            () = idle, if ports.listeners.is_empty() => {
                info!("no published port needs this process any more: stopping");
                return Ok(());
            }
        }
    }
}

/// The ports being served.
struct Ports {
    clients: Clients,
    listeners: BTreeMap<RelayedPort, JoinHandle<()>>,
}

impl Ports {
    /// Replaces the served ports. If one of the new ports is not available, nothing changes.
    async fn set(&mut self, wanted: BTreeSet<RelayedPort>) -> Result<(), String> {
        let mut new = Vec::new();
        for port in wanted
            .iter()
            .filter(|port| !self.listeners.contains_key(port))
        {
            let mut bound = listen(port.at);
            if bound.is_err() {
                tokio::time::sleep(REBIND_PAUSE).await;
                bound = listen(port.at);
            }
            let listener =
                bound.map_err(|error| format!("cannot listen at {}: {error}", port.at))?;
            new.push((port.clone(), listener));
        }
        let gone = self
            .listeners
            .extract_if(.., |port, _| !wanted.contains(port));
        for (_, listener) in gone.collect::<Vec<_>>() {
            listener.abort();
            // The port is free once the task has ended.
            let _ = listener.await;
        }
        for (port, listener) in new {
            let to = port.to;
            let listening = accept(listener, self.clients.clone(), move |client| {
                forward(client, to)
            });
            self.listeners.insert(port, tokio::spawn(listening));
        }
        Ok(())
    }
}
