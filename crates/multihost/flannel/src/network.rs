//! Runs the networks of `pontoon subnet`. Each has its files and its agent.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::try_join_all;
use tracing::{Instrument as _, Span, info, info_span};

use crate::agent::Agent;
use crate::error::Error;
use crate::server;
use crate::settings::Settings;
use crate::state::AgentState;

pub struct Network {
    /// The absolute path of `subnet.env`. The agent's socket is beside it.
    pub file: PathBuf,
    /// The file for the container engine's options, and the variable that has all of them.
    pub docker_options: Option<(PathBuf, String)>,
    pub settings: Settings,
}

/// Runs the agents until one fails, and serves their health checks and metrics at `health`. Calls
/// `ready` once the files of all networks are written.
pub async fn run_networks(
    networks: Vec<Network>,
    health: Option<SocketAddr>,
    ready: impl Fn(),
) -> Result<(), Error> {
    let starting = AtomicUsize::new(networks.len());
    let started = || {
        if starting.fetch_sub(1, Ordering::Relaxed) == 1 {
            ready();
        }
    };
    let mut states = Vec::new();
    let mut agents = Vec::new();
    for network in networks {
        let identity = &network.settings.identity;
        let state = AgentState::start(identity).await?;
        states.push((identity.name.clone(), state.clone()));
        agents.push(network.run(state, started));
    }
    if let Some(address) = health {
        let listener = server::listen(address).await;
        let listener = listener.map_err(|error| Error::Listen(address, error))?;
        tokio::spawn(server::serve_port(listener, states.into()));
    }
    try_join_all(agents).await?;
    Ok(())
}

impl Network {
    async fn run(self, state: AgentState, started: impl Fn()) -> Result<!, Error> {
        let span = match self.settings.identity.name.as_str() {
            "" => Span::none(),
            name => info_span!("network", name),
        };
        let socket = server::socket_beside(&self.file);
        tokio::select! {
            failed = self.run_agent(state.clone(), started).instrument(span) => failed,
            never = server::serve_socket(socket, state) => Ok(never),
        }
    }

    /// Calls `started` once the files are written.
    async fn run_agent(self, state: AgentState, started: impl Fn()) -> Result<!, Error> {
        let file = self.file;
        let agent = Agent::start(self.settings, state).await?;
        write(&file, &agent.subnet_env())?;
        if let Some((file, variable)) = &self.docker_options {
            write(file, &agent.engine_settings().docker_options(variable))?;
        }
        started();
        info!(file = %file.display(), "subnet is ready");
        let Err(error) = agent.run().await;
        // No further pod may get an address of the former subnet.
        if matches!(error, Error::Reassigned(..)) {
            disk::remove_file(&file, disk::Survives::Crash)
                .map_err(|error| Error::Write(file, error))?;
        }
        Err(error)
    }
}

/// Replaces a file at once, so that nobody reads half of it.
fn write(path: &Path, text: &str) -> Result<(), Error> {
    disk::replace_file(path, text.as_bytes(), 0o644, disk::Survives::Crash)
        .map_err(|error| Error::Write(path.into(), error))
}
