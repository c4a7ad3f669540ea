//! The PROXY relay's process: accepts connections in the routing mesh's sandbox and passes them on to tasks with a header.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use admission::Clients;
use anyhow::{Context as _, Result};
use cnm::proxy_port;
use netstate::ConntrackLookup;
use parking_lot::Mutex;
use sidecar::{Control, FileId, file_id};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tracing::{debug, info};

use crate::connection::forward_with_header;
use crate::listener::{accept, clients, listen};
use crate::process::{DRAINING, SERVING};

/// The network namespace in which a relay is wanted, if any.
pub type Configuration = Option<FileId>;

/// Serves in the network namespace at `sandbox` until the daemon or SIGTERM stops it, then waits
/// for the last connection to end. The standard input is the control socket. Must be called in the
/// host's namespace, before the process has other threads.
pub fn serve_proxy(sandbox: &Path) -> Result<()> {
    let origins = ConntrackLookup::open()?;
    netstate::move_into(sandbox)?;
    let clients = clients("published ports with a PROXY header")?;
    sidecar::runtime()?.block_on(run(origins, clients))
}

async fn run(origins: ConntrackLookup, clients: Clients) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut control = Control::from_stdin()?;
    let namespace = file_id("/proc/self/ns/net")?;
    let mut listeners = start_listeners(origins, &clients)?;
    rustix::thread::set_name(SERVING)?;
    let is_daemon_waiting = loop {
        let wanted = tokio::select! {
            wanted = control.next::<Configuration>() => wanted?,
            _ = terminate.recv() => break false,
        };
        match wanted {
            Some(wanted) if wanted == namespace => control.answer(Ok(())).await,
            // The sandbox was replaced while no daemon ran. The daemon starts another relay.
            Some(_) => return Ok(()),
            None => break true,
        }
    };
    rustix::thread::set_name(DRAINING)?;
    listeners.shutdown().await;
    if is_daemon_waiting {
        control.answer(Ok(())).await;
    }
    control.close()?;
    let open = clients.open();
    info!(
        open,
        "PROXY relay stops accepting and waits for its connections to end"
    );
    clients.drained().await;
    Ok(())
}

fn start_listeners(origins: ConntrackLookup, clients: &Clients) -> Result<JoinSet<()>> {
    let origins = Arc::new(Mutex::new(origins));
    let mut listeners = JoinSet::new();
    for version in peers::ProxyHeader::ALL {
        let port = proxy_port(version);
        let any = [
            SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)),
            SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)),
        ];
        for address in any {
            match listen(address) {
                Ok(listener) => {
                    let origins = origins.clone();
                    let forward = move |client| {
                        let origins = origins.clone();
                        async move { forward_with_header(client, version, &origins).await }
                    };
                    listeners.spawn(accept(listener, clients.clone(), forward));
                }
                Err(error) if address.is_ipv6() => {
                    debug!(%error, "cannot listen on IPv6: the kernel does not support it");
                }
                Err(error) => return Err(error).context(format!("cannot listen on {address}")),
            }
        }
    }
    Ok(listeners)
}
