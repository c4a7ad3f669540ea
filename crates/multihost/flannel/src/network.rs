//! Runs the networks of `pontoon subnet`. Each has its files, its mark in the kernel and its agent.

use std::convert::Infallible;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::net::TcpListener;
use tracing::{Instrument as _, Span, info, info_span};

use crate::agent::{Agent, Settings, Source};
use crate::env::EngineSettings;
use crate::error::Error;
use crate::interfaces::InterfaceRules;
use crate::rows::{Firewall, MARK, PublicAddresses, further_mark};
use crate::state::AgentState;
use crate::{forward_rules, server};

/// Ends the `subnet.env` of each network but the host's first.
const FURTHER: &str = "PONTOON_FURTHER_NETWORK=true\n";

pub struct Network {
    /// The name in `--networks`, or empty.
    pub name: String,
    /// The absolute path of `subnet.env`. The agent's sockets are beside it.
    pub file: PathBuf,
    /// The result of [`choose_mark`]. The caller makes sure that no other agent runs with it.
    pub mark: String,
    /// Whether an agent with the given mark runs on this host.
    pub is_running: fn(&str) -> bool,
    pub source: Source,
    pub interface: InterfaceRules,
    pub public: PublicAddresses,
    pub firewall: Firewall,
    /// The file for this host's WireGuard key, if it is not beside `subnet.env`.
    pub wireguard_key: Option<PathBuf>,
    /// The arguments with which this program runs the tunnel of backend `udp`.
    pub tunnel_arguments: Vec<OsString>,
    /// The file for the container engine's options, and the variable that has all of them.
    pub docker_options: Option<(PathBuf, String)>,
    /// The time between two checks of the chain FORWARD. `None` leaves that chain alone.
    pub forward_resync: Option<Duration>,
}

/// Returns a network's mark in the kernel, which is [`MARK`] for the host's first network.
/// `is_default` says whether `file` or `prefix`, of the keys or annotations, is flanneld's default.
pub fn choose_mark(name: &str, file: &Path, prefix: &str, is_default: bool) -> String {
    // Releases that knew only one network left this directory.
    let was_first = file.with_file_name("netns").exists()
        && disk::read_text(file).is_ok_and(|text| !text.contains(FURTHER));
    if name.is_empty() && (is_default || was_first) {
        MARK.into()
    } else {
        further_mark(&format!("{prefix}/{name}"))
    }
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
        let state = AgentState::start(&network.mark).await?;
        states.push((network.name.clone(), state.clone()));
        agents.push(network.run(state, started));
    }
    if let Some(address) = health {
        let listener = TcpListener::bind(address).await;
        let listener = listener.map_err(|error| Error::Listen(address, error))?;
        tokio::spawn(server::serve_port(listener, states.into()));
    }
    try_join_all(agents).await?;
    Ok(())
}

impl Network {
    async fn run(self, state: AgentState, started: impl Fn()) -> Result<Infallible, Error> {
        let span = match self.name.as_str() {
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
    async fn run_agent(self, state: AgentState, started: impl Fn()) -> Result<Infallible, Error> {
        let file = self.file;
        let is_first = self.mark == MARK;
        let tunnel_socket = if is_first {
            file.with_file_name("tunnel.sock")
        } else {
            file.with_extension("tunnel.sock")
        };
        let settings = Settings {
            source: self.source,
            mark: self.mark,
            is_running: self.is_running,
            interface: self.interface,
            public: self.public,
            firewall: self.firewall,
            wireguard_key: self.wireguard_key.unwrap_or(file.with_file_name("wgkey")),
            previous: EngineSettings::parse(&disk::read_text(&file).unwrap_or_default()),
            tunnel: tunnel::supervise(tunnel_socket, self.tunnel_arguments),
        };
        let agent = Agent::start(settings, state).await?;
        let engine = agent.engine_settings();
        let end = if is_first { "" } else { FURTHER };
        write(&file, &(engine.subnet_env(agent.config()) + end))?;
        if let Some((file, variable)) = &self.docker_options {
            write(file, &engine.docker_options(variable))?;
        }
        if let Some(pause) = self.forward_resync {
            let networks = agent.config().networks().collect();
            // The runtime would wait for a blocking task when the agent stops.
            std::thread::spawn(move || forward_rules::keep(networks, pause));
        }
        started();
        info!(file = %file.display(), "subnet is ready");
        agent.run().await
    }
}

/// Replaces a file at once, so that nobody reads half of it.
fn write(path: &Path, text: &str) -> Result<(), Error> {
    disk::replace_file(path, text.as_bytes(), 0o644, disk::Survives::Crash)
        .map_err(|error| Error::Write(path.into(), error))
}
