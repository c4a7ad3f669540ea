//! The process that serves published ports in the host's namespace.
//!
//! Its standard input is a listening unix socket. The daemon connects to it and sends the complete list of ports whenever it
//! changes. The process keeps serving while the daemon is gone, and ends shortly after its last port and connection.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use admission::Clients;
use anyhow::Result;
use cnm::RelayedPort;
use sidecar::Control;
use tokio::net::{TcpListener, UdpSocket};
use tokio::task::JoinHandle;
use tracing::{info, warn};

use crate::connection::forward;
use crate::datagrams;
use crate::listener::{accept, clients, listen, listen_alone};

/// How long the process waits for another port when it has none.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before a second bind. The daemon has just probed the port, and that socket stays bound
/// while one of the daemon's children is between fork and exec.
const REBIND_PAUSE: Duration = Duration::from_millis(300);
/// How often a service's port is tried while another program has it.
const RETRY_AFTER: Duration = Duration::from_secs(2);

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
        udp_flows: datagrams::Room::new(max_udp_flows()),
        listeners: BTreeMap::new(),
        waiting: BTreeSet::new(),
    };
    let mut is_wanted = false;
    loop {
        let idle = async {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            clients.drained().await;
        };
        tokio::select! {
            wanted = control.next::<BTreeSet<RelayedPort>>() => {
                let wanted = wanted?;
                let has_ports = !wanted.is_empty();
                let result = ports.set(wanted).await;
                if result.is_ok() {
                    is_wanted = has_ports;
                }
                control.answer(result).await;
            }
            () = tokio::time::sleep(RETRY_AFTER), if !ports.waiting.is_empty() => {
                for port in std::mem::take(&mut ports.waiting) {
                    // The first failure has been logged.
                    let _ = ports.serve_or_wait(port);
                }
            }
            () = idle, if !is_wanted => {
                info!("no published port needs this process any more: stopping");
                return Ok(());
            }
        }
    }
}

/// UDP's flows get at most an eighth of the open files.
fn max_udp_flows() -> usize {
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let share = usize::try_from(files.unwrap_or(u64::MAX) / 8).unwrap_or(usize::MAX);
    share.min(datagrams::MAX_FLOWS)
}

enum Listener {
    Tcp(TcpListener),
    Udp(UdpSocket),
}

fn open(port: &RelayedPort) -> io::Result<Listener> {
    if port.protocol == "udp" {
        datagrams::bind(port.at).map(Listener::Udp)
    } else {
        listen(port.at).map(Listener::Tcp)
    }
}

/// The ports being served.
struct Ports {
    clients: Clients,
    udp_flows: datagrams::Room,
    listeners: BTreeMap<RelayedPort, JoinHandle<()>>,
    /// Ports of services that are not available yet.
    waiting: BTreeSet<RelayedPort>,
}

impl Ports {
    /// Replaces the served ports. If a new port of a container is not available, nothing changes.
    async fn set(&mut self, wanted: BTreeSet<RelayedPort>) -> Result<(), String> {
        let mut new = Vec::new();
        let added = wanted
            .iter()
            .filter(|port| !self.listeners.contains_key(port));
        let (of_services, of_containers): (Vec<_>, Vec<_>) =
            added.partition(|port| port.ingress_sandbox.is_some());
        for port in of_containers {
            let mut bound = open(port);
            if bound.is_err() {
                tokio::time::sleep(REBIND_PAUSE).await;
                bound = open(port);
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
            self.serve(port, listener);
        }
        let waiting = std::mem::take(&mut self.waiting);
        for port in of_services {
            if let Err(error) = self.serve_or_wait(port.clone())
                && !waiting.contains(port)
            {
                warn!(at = %port.at, %error, "a service's port is not available to IPv6 clients yet");
            }
        }
        Ok(())
    }

    fn serve_or_wait(&mut self, port: RelayedPort) -> io::Result<()> {
        match listen_alone(port.at) {
            Ok(listener) => self.serve(port, Listener::Tcp(listener)),
            // A host without IPv6 has no such clients.
            Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {}
            Err(error) => {
                self.waiting.insert(port);
                return Err(error);
            }
        }
        Ok(())
    }

    fn serve(&mut self, port: RelayedPort, listener: Listener) {
        let key = port.clone();
        let task = match listener {
            Listener::Tcp(listener) => {
                let forward = move |client| forward(client, port.clone());
                tokio::spawn(accept(listener, self.clients.clone(), forward))
            }
            Listener::Udp(socket) => {
                tokio::spawn(datagrams::forward(socket, port, self.udp_flows.clone()))
            }
        };
        self.listeners.insert(key, task);
    }
}
