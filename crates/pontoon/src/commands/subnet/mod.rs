//! `pontoon subnet`: does the work of flanneld. Leases this host a subnet for its containers and routes packets to those of the
//! other hosts.

mod flags;
mod forward_rules;
mod network;
pub mod server;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, Result, bail};
use clap::{ArgMatches, Command};
use futures_util::future::try_join_all;
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};

use self::network::Network;
use crate::{logging, systemd};

/// The socket of the agent that writes the usual file.
pub fn default_socket() -> PathBuf {
    server::socket_beside(Path::new(flags::DEFAULT_FILE))
}

pub fn command() -> Command {
    flags::command()
}

pub use flags::complete;

pub fn run(matches: &ArgMatches) -> Result<()> {
    let flags = flags::Flags(matches);
    if flags.bool("version") {
        eprintln!("{}", env!("CARGO_PKG_VERSION"));
        return Ok(());
    }
    let warnings = flags.check_support()?;
    if !rustix::process::geteuid().is_root() {
        bail!("the agent needs to be started with root privileges");
    }
    logging::start(flags.log_level(), false)?;
    for warning in warnings {
        warn!("{warning}");
    }
    serve(&flags)
}

#[tokio::main(flavor = "current_thread")]
async fn serve(flags: &flags::Flags<'_>) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let agents = async {
        let names = flags.networks()?;
        let networks = try_join_all(names.iter().map(|name| Network::open(flags, name))).await?;
        if let Some(address) = flags.health_address()? {
            let listener = TcpListener::bind(address).await;
            let listener =
                listener.with_context(|| format!("cannot serve health checks at {address}"))?;
            let states = networks.iter().map(|network| network.state.clone());
            tokio::spawn(server::serve_port(
                listener,
                names.iter().cloned().zip(states).collect(),
            ));
        }
        let starting = AtomicUsize::new(networks.len());
        let started = || {
            if starting.fetch_sub(1, Ordering::Relaxed) == 1 {
                systemd::notify(NotifyState::Ready);
            }
        };
        let all = networks.iter().map(|network| network.run(flags, started));
        try_join_all(all).await.map(drop)
    };
    tokio::select! {
        failed = agents => return failed,
        _ = terminate.recv() => info!("SIGTERM received: stopping, routes and lease stay"),
        _ = interrupt.recv() => info!("SIGINT received: stopping, routes and lease stay"),
    }
    Ok(())
}
