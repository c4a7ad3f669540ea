//! `pontoon subnet`: does the work of flanneld. Leases this host a subnet for its containers and routes packets to those of the
//! other hosts.

mod flags;
mod forward_rules;
mod health;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::{ArgMatches, Command};
use flannel::{Agent, EngineSettings, Firewall, InterfaceRules, MARK, PublicAddresses};
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};

use crate::files::create_root;
use crate::instance_lock::{InstanceLock, find_program};
use crate::{logging, systemd};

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

#[tokio::main(worker_threads = 2)]
async fn serve(flags: &flags::Flags<'_>) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let is_ready = Arc::new(AtomicBool::new(false));
    if let Some(address) = flags.health_address()? {
        let listener = TcpListener::bind(address).await;
        let listener =
            listener.with_context(|| format!("cannot serve health checks at {address}"))?;
        tokio::spawn(health::serve(listener, is_ready.clone()));
    }
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => info!("SIGTERM received: stopping, routes and lease stay"),
            _ = interrupt.recv() => info!("SIGINT received: stopping, routes and lease stay"),
        }
    };
    tokio::pin!(stop);
    let file: PathBuf = flags.text("subnet-file").into();
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty());
    let dir = dir.unwrap_or(Path::new("."));
    let previous = std::fs::read_to_string(&file).unwrap_or_default();
    let settings = flannel::Settings {
        stores: flags.stores()?,
        interface: InterfaceRules {
            names: flags.list("iface"),
            patterns: flags.patterns("iface-regex")?,
            can_reach: flags.address("iface-can-reach")?,
            public: flags.address("public-ip")?,
        },
        public: PublicAddresses {
            v4: flags.address("public-ip")?,
            v6: flags.address("public-ipv6")?,
        },
        firewall: Firewall {
            masquerade: flags.bool("ip-masq"),
            accept_mark: flags.number("accept-fwmark")?,
        },
        wireguard_key: std::env::var_os("WIREGUARD_KEY_FILE")
            .map_or_else(|| dir.join("wgkey"), Into::into),
        previous: EngineSettings::parse(&previous),
        tunnel: tunnel::supervise(
            dir.join("tunnel.sock"),
            logging::process_arguments("tunnel", flags.log_level(), false),
        ),
        ttl: Duration::from_secs(flags.number("subnet-lease-ttl")?.unwrap_or(86400)),
    };
    create_root(dir)?;
    let _lock = InstanceLock::acquire(MARK, dir, dir).await?;
    if let Some(process) = find_program("flanneld")? {
        bail!(
            "flanneld runs on this host (process {process}): stop it first, and its routes will be taken over"
        );
    }
    let kernel = netstate::NetState::start(netstate::Config {
        netns_dir: dir.join("netns"),
        mark: MARK.into(),
        cgroup: None,
    });
    let kernel = kernel
        .await
        .context("cannot manage the kernel's network state")?;
    let mut agent = tokio::select! {
        agent = Agent::start(settings, kernel) => agent?,
        () = &mut stop => return Ok(()),
    };
    let engine = agent.engine_settings();
    write(&file, &engine.subnet_env(agent.config()))?;
    if let Some(file) = flags.optional("docker-opts") {
        write(
            Path::new(&file),
            &engine.docker_options(&flags.text("docker-opts-key")),
        )?;
    }
    if flags.bool("iptables-forward-rules") {
        let pause = Duration::from_secs(flags.number("iptables-resync")?.unwrap_or(5).max(1));
        tokio::spawn(forward_rules::keep(
            agent.config().networks().collect(),
            pause,
        ));
    }
    is_ready.store(true, Ordering::Relaxed);
    systemd::notify(NotifyState::Ready);
    info!(file = %file.display(), "subnet is ready");
    tokio::select! {
        result = agent.run() => match result? {},
        () = stop => Ok(()),
    }
}

/// Replaces a file at once, so that nobody reads half of it.
fn write(path: &Path, text: &str) -> Result<()> {
    disk::replace_file(path, text.as_bytes(), 0o644, disk::Survives::Crash)
        .with_context(|| format!("cannot write {}", path.display()))
}
