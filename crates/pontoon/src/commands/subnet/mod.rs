//! `pontoon subnet`: does the work of flanneld. Leases this host a subnet for its containers and routes packets to those of the
//! other hosts.

mod flags;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{ArgMatches, Command};
use flannel::{
    Firewall, Identity, InterfaceRules, IptablesSettings, Network, PublicAddresses, Settings,
};
use sd_notify::NotifyState;
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};

use super::client::wants_json;
use super::table::Table;
use crate::files::create_root;
use crate::instance_lock::{find_program, lock_namespace, with_grace};
use crate::{logging, systemd};

pub fn command() -> Command {
    flags::command()
}

pub use flags::complete;

/// Returns `false` if a dry run has found a difference.
pub fn run(matches: &ArgMatches) -> Result<bool> {
    let flags = flags::Flags(matches);
    if flags.bool("version") {
        eprintln!("{}", env!("CARGO_PKG_VERSION"));
        return Ok(true);
    }
    let warnings = flags.check_support()?;
    if !rustix::process::geteuid().is_root() {
        bail!("the agent needs to be started with root privileges");
    }
    logging::start(flags.log_level(), false)?;
    for warning in warnings {
        warn!("{warning}");
    }
    if flags.bool("dry-run") {
        return dry_run(&flags);
    }
    serve(&flags).map(|()| true)
}

#[tokio::main(flavor = "current_thread")]
async fn dry_run(flags: &flags::Flags<'_>) -> Result<bool> {
    flags.health_address()?;
    let mut differences = Vec::new();
    for name in flags.networks()? {
        differences.extend(flannel::dry_run(network(flags, &name)?.settings).await?);
    }
    if wants_json(flags.0) {
        println!("{}", serde_json::to_string(&differences)?);
    } else if differences.is_empty() {
        println!("nothing would differ on this host");
    } else {
        let table = Table {
            widths: [14, 4, 0],
            gap: 1,
        };
        for difference in &differences {
            print!(
                "{}",
                table.line([
                    &difference.subject,
                    "now",
                    difference.now.as_deref().unwrap_or("none")
                ])
            );
            print!(
                "{}",
                table.line(["", "then", difference.then.as_deref().unwrap_or("none")])
            );
        }
    }
    Ok(differences.is_empty())
}

#[tokio::main(flavor = "current_thread")]
async fn serve(flags: &flags::Flags<'_>) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let agents = async {
        let mut networks = Vec::new();
        for name in flags.networks()? {
            let network = network(flags, &name)?;
            with_grace(async || lock(&network).await).await?;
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
async fn lock(network: &Network) -> Result<()> {
    let identity = &network.settings.identity;
    if identity.name.is_empty() && identity.is_default && identity.flanneld_runs {
        bail!(
            "flanneld runs on this host: stop it first, and its routes will be taken over; --dry-run works beside it"
        );
    }
    let dir = network.file.parent().unwrap_or(Path::new("/"));
    create_root(dir)?;
    if UnixStream::connect(flannel::socket_beside(&network.file))
        .await
        .is_ok()
    {
        bail!(
            "another agent writes {}: a second one needs its own --subnet-file",
            network.file.display()
        );
    }
    lock_namespace(&identity.further_mark, dir).await
}

/// Reads the flags of one network. `name` is a name from `--networks`, or empty.
fn network(flags: &flags::Flags<'_>, name: &str) -> Result<Network> {
    let file = std::path::absolute(match name {
        "" => flags.text("subnet-file"),
        _ => format!("{}/{name}.env", flags.text("subnet-dir")),
    })?;
    let prefix = if flags.bool("kube-subnet-mgr") {
        "kube-annotation-prefix"
    } else {
        "etcd-prefix"
    };
    let resync = flags.number("iptables-resync")?.unwrap_or(5);
    let wireguard_key = std::env::var_os("WIREGUARD_KEY_FILE").map(PathBuf::from);
    let settings = Settings {
        identity: Identity {
            is_default: flags.is_default("subnet-file") || flags.is_default(prefix),
            flanneld_runs: find_program("flanneld")?.is_some(),
            ..Identity::new(&flags.text(prefix), name)
        },
        source: flags.source(name)?,
        interface: InterfaceRules {
            names: flags.list("iface"),
            patterns: flags.patterns("iface-regex")?,
            can_reach: flags.address("iface-can-reach")?,
        },
        public: PublicAddresses {
            v4: flags.address("public-ip")?,
            v6: flags.address("public-ipv6")?,
            ..PublicAddresses::default()
        },
        firewall: Firewall {
            masquerade: flags.bool("ip-masq"),
            unmasqueraded: flags.unmasqueraded()?,
            random_ports: !flags.bool("ip-masq-fully-random-disable"),
            accept_mark: flags.number("accept-fwmark")?,
            blackhole: flags.bool("ip-blackhole-route"),
        },
        iptables: Some(IptablesSettings {
            forward: flags.bool("iptables-forward-rules"),
            resync: Duration::from_secs(resync.max(1)),
        }),
        previous: disk::read_text(&file).unwrap_or_default(),
        wireguard_key: wireguard_key.unwrap_or(file.with_file_name("wgkey")),
        tunnel_sockets: [
            file.with_file_name("tunnel.sock"),
            file.with_extension("tunnel.sock"),
        ],
        tunnel_arguments: logging::process_arguments("tunnel", flags.log_level(), false),
    };
    Ok(Network {
        file,
        docker_options: flags
            .optional("docker-opts")
            .map(|file| (file.into(), flags.text("docker-opts-key"))),
        settings,
    })
}
