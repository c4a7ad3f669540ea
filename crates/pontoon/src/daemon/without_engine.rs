//! `pontoon mesh serve`: the daemon's networks and mesh without its engine, as a plugin of Docker's daemon.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use beside_docker::{Config, Driver};
use clap::{Arg, ArgMatches, Command, value_parser};
use disk::Survives;
use engine_api::WithoutEngine;
use install::host::beside_docker::{DATA_ROOT, EXEC_ROOT};
use sd_notify::NotifyState;
use stand_in::StandIn;
use tokio::net::UnixListener;
use tokio::time::sleep;
use tracing::{info, warn};

use super::network_setup::Setup;
use super::signals::Signals;
use super::{follower, mesh};
use crate::files::create_root;
use crate::identity::{KERNEL_MARK, VERSION};
use crate::instance_lock::{InstanceLock, check_other_containers, find_program};
use crate::listen::{self, Listener};
use crate::settings::{Settings, flags};
use crate::{logging, systemd};

const DOCKER_WAITS: Duration = Duration::from_secs(5);
/// The flags of `pontoon daemon` that mean the same here.
const SHARED: [&str; 10] = [
    "away-grace",
    "exclude-subnet",
    "fast-path",
    "flows",
    "log-level",
    "manager-access",
    "mesh",
    "mesh-password-file",
    "metrics-addr",
    "tunnel-exclude-interface",
];

pub fn command() -> Command {
    let path = |name: &'static str, default: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name("PATH")
            .default_value(default)
            .value_parser(value_parser!(PathBuf))
            .help(help)
    };
    let daemon = flags::command();
    Command::new("serve")
        .about("Offer the mesh's networks to Docker's own daemon")
        .long_about(
            "Offer the mesh's networks to Docker's own daemon.\n\n\
             This is the service that pontoon mesh add installs. Start it before dockerd. It does not read daemon.json. \
             Containers keep their connections and names while it restarts.",
        )
        .args(daemon.get_arguments().filter(|flag| SHARED.contains(&flag.get_id().as_str())))
        .arg(path("data-root", DATA_ROOT, "Directory for persistent state"))
        .arg(path("exec-root", EXEC_ROOT, "Directory for run-time state"))
        .arg(path("socket", "/run/pontoon.sock", "Socket for Pontoon's commands"))
        .arg(path("plugin-socket", "/run/docker/plugins/pontoon-mesh.sock", "Socket at which Docker finds the driver"))
        .arg(path("docker-socket", "/run/docker.sock", "Socket of Docker's API"))
}

pub fn run(matches: &ArgMatches) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "run this as root");
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let mut flags = vec![
        "--config-file=/dev/null".to_owned(),
        "--bridge=none".into(),
        "--userland-proxy=false".into(),
    ];
    for name in SHARED.iter().chain(&["data-root", "exec-root"]) {
        let values = matches.get_raw(name).into_iter().flatten();
        flags.extend(values.map(|value| format!("--{name}={}", value.display())));
    }
    let settings = Settings::with_flags(flags.iter().map(String::as_str))?;
    ensure!(
        settings.mesh.is_some(),
        "name the mesh with --mesh and --mesh-password-file"
    );
    logging::start(&settings.log_level, false)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let served = runtime.block_on(serve(&settings, matches));
    logging::end();
    served
}

async fn serve(settings: &Settings, matches: &ArgMatches) -> Result<()> {
    let path = |name| {
        matches
            .get_one::<PathBuf>(name)
            .cloned()
            .unwrap_or_default()
    };
    let (data_root, exec_root) = (&settings.data_root, &settings.exec_root);
    systemd::start_watchdog();
    let slow_start = boxed::spawn(let_docker_start());
    crate::data_root::await_mounts(data_root, exec_root).await?;
    let mut signals = Signals::register()?;
    ensure!(
        !engine::offline::database(data_root).exists(),
        "{} is the data root of Pontoon's engine",
        data_root.display()
    );
    crate::data_root::claim(data_root)?;
    create_root(exec_root)?;
    let _lock = InstanceLock::acquire(KERNEL_MARK, data_root, exec_root).await?;
    check_other_containers(data_root, exec_root)?;
    // Side processes must not inherit systemd's sockets.
    let mut activated = Vec::new();
    if std::env::var_os("LISTEN_FDS").is_some() {
        activated = listen::from_systemd()?;
    }
    let api = listen(&path("socket"), &settings.group, &mut activated).await?;
    let metrics = listen::metrics(settings.metrics_address.as_deref()).await?;

    let mut setup = Setup::new(settings, None);
    setup.is_beside_docker = true;
    let kernel = setup.start_kernel().await?;
    let stand_in = StandIn::new(exec_root, setup.arguments("stand-in"), settings.away_grace);
    let config = cnm::Config {
        missed_news: stand_in.news().await,
        ..setup.network_config()
    };
    if let Err(error) = follower::leave_setup(&setup) {
        warn!(%error, "this host will learn nothing of the others while the service is away");
    }
    let (events, _) = tokio::sync::mpsc::unbounded_channel();
    let networks = cnm::Controller::start(
        config,
        kernel.clone(),
        vec![Arc::new(drivers::Overlay)],
        None,
        events,
    )
    .await;
    let networks = networks.context("cannot restore the networks")?;
    let mesh = mesh::start(settings, &networks, kernel, &stand_in)
        .await?
        .context("there is no mesh")?;
    let config = Config {
        data_root: data_root.clone(),
        exec_root: exec_root.clone(),
        docker_socket: path("docker-socket"),
        find_dockerd,
    };
    let driver = Driver::start(config, networks.clone(), mesh.clone())
        .await
        .context("cannot restore the containers' endpoints")?;
    let plugin = listen_for_docker(&path("plugin-socket"), &mut activated).await?;
    if let Some(listener) = metrics {
        boxed::spawn(engine_api::serve_network_metrics(
            listener,
            networks.clone(),
        ));
    }
    stand_in.start_following(networks.clone());
    boxed::spawn(networks.clone().keep_host_exposed());
    boxed::spawn(
        WithoutEngine {
            networks: networks.clone(),
            mesh,
            driver: driver.clone(),
        }
        .serve(api),
    );

    sidecar::return_free_memory();
    slow_start.abort();
    systemd::notify(NotifyState::Status(""));
    systemd::notify(NotifyState::Ready);
    info!(version = VERSION, "the driver is ready");
    plugin_server::serve(plugin, driver, signals.stop()).await?;
    systemd::notify(NotifyState::Stopping);
    if systemd::is_host_stopping().await {
        stand_in.disable().await;
    }
    stand_in.update(&networks).await;
    Ok(())
}

fn find_dockerd() -> Option<String> {
    find_program("dockerd").ok().flatten()
}

/// systemd starts Docker only once this service is ready. A slow start, as with a missing disk, must not keep Docker down.
async fn let_docker_start() {
    sleep(DOCKER_WAITS).await;
    while find_dockerd().is_some() {
        sleep(Duration::from_secs(1)).await;
    }
    systemd::notify(NotifyState::Status("still starting"));
    systemd::notify(NotifyState::Ready);
}

/// While this service is away, Docker's path is a link to the socket of `pontoon-mesh-absent`. It is replaced in one step.
async fn listen_for_docker(path: &Path, activated: &mut Vec<Listener>) -> Result<UnixListener> {
    if !path.is_symlink() {
        return listen(path, "root", activated).await;
    }
    let new = path.with_extension("new");
    let listener = listen(&new, "root", activated).await?;
    disk::rename(&new, path, Survives::Crash)
        .with_context(|| format!("cannot replace {}", path.display()))?;
    Ok(listener)
}

async fn listen(path: &Path, group: &str, activated: &mut Vec<Listener>) -> Result<UnixListener> {
    let hosts = [format!("unix://{}", path.display())];
    let Some(Listener::Unix(listener)) =
        listen::listen_apart(&hosts, group, activated).await?.pop()
    else {
        bail!("cannot listen on {}", path.display());
    };
    Ok(listener)
}
