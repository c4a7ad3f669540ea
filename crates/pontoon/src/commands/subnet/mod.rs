//! `pontoon subnet`: does the work of flanneld. Leases this host a subnet for its containers and routes packets to those of the
//! other hosts.

mod flags;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{ArgMatches, Command};
use flannel::{Firewall, InterfaceRules, MARK, Network, PublicAddresses};
use sd_notify::NotifyState;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};

use crate::files::create_root;
use crate::instance_lock::{InstanceLock, find_program, is_daemon_running};
use crate::{logging, systemd};

/// The socket of the agent that writes the usual file.
pub fn default_socket() -> PathBuf {
    flannel::socket_beside(Path::new(flags::DEFAULT_FILE))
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
        let mut networks = Vec::new();
        let mut locks = Vec::new();
        for name in flags.networks()? {
            let network = network(flags, name)?;
            locks.push(lock(&network).await?);
            networks.push(network);
        }
        let ready = || systemd::notify(NotifyState::Ready);
        Ok(flannel::run_networks(networks, flags.health_address()?, ready).await?)
    };
    tokio::select! {
        failed = agents => return failed,
        _ = terminate.recv() => info!("SIGTERM received: stopping, routes and lease stay"),
        _ = interrupt.recv() => info!("SIGINT received: stopping, routes and lease stay"),
    }
    Ok(())
}

/// Keeps other agents from running the same network.
async fn lock(network: &Network) -> Result<InstanceLock> {
    let dir = network.file.parent().unwrap_or(Path::new("/"));
    create_root(dir)?;
    if network.mark != MARK {
        return InstanceLock::of_namespace(&network.mark, dir).await;
    }
    if let Some(process) = find_program("flanneld")? {
        bail!(
            "flanneld runs on this host (process {process}): stop it first, and its routes will be taken over"
        );
    }
    InstanceLock::acquire(MARK, dir, dir).await
}

/// Reads the flags of one network. `name` is a name from `--networks`, or empty.
fn network(flags: &flags::Flags<'_>, name: String) -> Result<Network> {
    let file = std::path::absolute(match name.as_str() {
        "" => flags.text("subnet-file"),
        _ => format!("{}/{name}.env", flags.text("subnet-dir")),
    })?;
    let prefix = if flags.bool("kube-subnet-mgr") {
        "kube-annotation-prefix"
    } else {
        "etcd-prefix"
    };
    let is_default = flags.is_default("subnet-file") || flags.is_default(prefix);
    let forward_resync = if flags.bool("iptables-forward-rules") {
        let seconds = flags.number("iptables-resync")?.unwrap_or(5);
        Some(Duration::from_secs(seconds.max(1)))
    } else {
        None
    };
    Ok(Network {
        mark: flannel::choose_mark(&name, &file, &flags.text(prefix), is_default),
        is_running: is_daemon_running,
        source: flags.source(&name)?,
        interface: InterfaceRules {
            names: flags.list("iface"),
            patterns: flags.patterns("iface-regex")?,
            can_reach: flags.address("iface-can-reach")?,
            public: None,
        },
        public: PublicAddresses {
            v4: flags.address("public-ip")?,
            v6: flags.address("public-ipv6")?,
            ..PublicAddresses::default()
        },
        firewall: Firewall {
            masquerade: flags.bool("ip-masq"),
            accept_mark: flags.number("accept-fwmark")?,
            blackhole: flags.bool("ip-blackhole-route"),
        },
        wireguard_key: std::env::var_os("WIREGUARD_KEY_FILE").map(PathBuf::from),
        tunnel_arguments: logging::process_arguments("tunnel", flags.log_level(), false),
        docker_options: flags
            .optional("docker-opts")
            .map(|file| (file.into(), flags.text("docker-opts-key"))),
        forward_resync,
        name,
        file,
    })
}
