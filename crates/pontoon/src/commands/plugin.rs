//! `pontoon plugin`: serves the bridge driver and address pools to Docker's own daemon, over Docker's plugin protocol.

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use plugin_server::{Config, MARK, Server};
use sd_notify::NotifyState;
use tokio::signal::unix::{SignalKind, signal};
use tracing::info;

use crate::files::{PidFile, create_root};
use crate::instance_lock::InstanceLock;
use crate::listen::{self, Listener};
use crate::{logging, systemd};

pub fn command() -> Command {
    let path = |name: &'static str, default: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name("PATH")
            .default_value(default)
            .value_parser(value_parser!(PathBuf))
            .help(help)
    };
    Command::new("plugin")
        .about("Serve Pontoon's bridge driver and address pools to Docker's own daemon")
        .long_about(
            "Serve Pontoon's bridge driver and address pools to Docker's own daemon.\n\n\
             Use them with: docker network create -d pontoon NAME. Networks take the options of the bridge driver \
             (-o com.docker.network.bridge.…). For address pools kept by this plugin, add --ipam-driver pontoon, which works with \
             any network driver. Published ports are forwarded by nftables, without a proxy; docker ps does not list them.\n\n\
             Start the plugin before dockerd: it enables IP forwarding, and dockerd then does not change the policy of the host's \
             FORWARD chain. In place of that policy, the plugin drops forwarded packets that neither come from a bridge nor go to \
             one. If the policy is DROP all the same, accept the networks with: iptables -A FORWARD -i br-+ -j ACCEPT, and the \
             same with -o.\n\n\
             Stopping, killing or restarting the plugin does not interrupt networks and containers.",
        )
        .arg(path(
            "socket",
            "/run/docker/plugins/pontoon.sock",
            "Socket to listen on; its file name is the name of the driver",
        ))
        .arg(path("data-root", "/var/lib/pontoon-plugin", "Directory for persistent state"))
        .arg(path("exec-root", "/run/pontoon-plugin", "Directory for run-time state"))
        .arg(path("pidfile", "/run/pontoon-plugin.pid", "PID file"))
        .arg(
            Arg::new("ip-forward-no-drop")
                .long("ip-forward-no-drop")
                .action(ArgAction::SetTrue)
                .help("Forward all packets, not only those of bridges, also if the plugin has enabled IP forwarding"),
        )
        .arg(
            Arg::new("log-level")
                .long("log-level")
                .short('l')
                .default_value("info")
                .value_parser(["debug", "info", "warn", "error"])
                .help("Log level"),
        )
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!("the plugin needs to be started with root privileges");
    }
    let level = matches.get_one::<String>("log-level");
    logging::start(level.map_or("info", String::as_str), false)?;
    serve(matches)
}

#[tokio::main(worker_threads = 2)]
async fn serve(matches: &ArgMatches) -> Result<()> {
    let path = |name| {
        let path = matches.get_one::<PathBuf>(name);
        path.cloned().unwrap_or_default()
    };
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let (data_root, exec_root, socket) = (path("data-root"), path("exec-root"), path("socket"));
    create_root(&data_root)?;
    create_root(&exec_root)?;
    let _pid_file = PidFile::create(&path("pidfile"))?;
    let _lock = InstanceLock::acquire(MARK, &data_root, &exec_root).await?;
    let kernel = netstate::NetState::start(netstate::Config {
        netns_dir: exec_root.join("netns"),
        mark: MARK.into(),
        cgroup: None,
    })
    .await
    .context("cannot manage the kernel's network state")?;
    let config = Config {
        forward_no_drop: matches.get_flag("ip-forward-no-drop"),
        ..Config::new(data_root, exec_root)
    };
    let served = Server::start(config, kernel)
        .await
        .context("cannot restore the networks")?;
    // Only now: dockerd waits for a socket that is missing, but not for networks.
    let address = format!("unix://{}", socket.display());
    let listener = match listen::listen(&address, "root", &[]).await? {
        Some(Listener::Unix(listener)) => listener,
        _ => bail!("{address} is not a unix socket"),
    };
    systemd::notify(NotifyState::Ready);
    info!(socket = %socket.display(), "plugin is ready");
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => info!("SIGTERM received: stopping, networks stay"),
            _ = interrupt.recv() => info!("SIGINT received: stopping, networks stay"),
        }
    };
    plugin_server::serve(listener, served, stop).await?;
    let _ = std::fs::remove_file(socket);
    Ok(())
}
