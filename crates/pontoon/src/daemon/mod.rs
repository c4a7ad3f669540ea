//! `pontoon daemon`: starts the parts of the engine, each after the parts that it uses.
//!
//! ```text
//!   part            what it is for                                          module or crates
//!   ─────────────   ─────────────────────────────────────────────────────   ──────────────────────────
//!   settings        flags and daemon.json                                   settings
//!   instance lock   keeps a second daemon out                               instance_lock
//!   API sockets     clients can connect, and wait until startup is done     listen
//!   kernel          links, addresses, routes, nftables                      netstate
//!   plugins         managed plugins, which the next parts may need          engine, plugin_client
//!   networks        networks, sandboxes, published ports, DNS               cnm, drivers, userland_proxy
//!   cluster store   overlay networks without a swarm                        kv_networks, kv
//!   mesh            shares networks with other hosts without managers       mesh, tunnel
//!   engine          containers, images, volumes                             engine
//!   cluster         this node in a swarm: services, tasks, overlays         swarm_node, swarm, gossip
//!   API servers     Docker's API, answered by the three parts above         engine_api
//! ```
//!
//! Each part first restores what it managed before the daemon was last stopped. Containers keep running meanwhile.

use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use arc_swap::ArcSwap;
use clap::ArgMatches;
use engine_api::{Backend, SystemInfo};
use sd_notify::NotifyState;
use stand_in::StandIn;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tracing::{info, warn};

mod api_servers;
mod cluster_store;
pub mod docker_info;
mod engine_config;
mod flannel;
pub mod follower;
mod former_behaviour;
mod mesh;
mod network_setup;
mod reload;
mod signals;
mod subnet_lease;
mod threads;
pub mod without_engine;

use self::api_servers::ApiServers;
pub use self::engine_config::engine_config;
use self::network_setup::Setup;
use self::reload::Reload;
use self::signals::{Request, Signals};
use crate::files::{PidFile, create_root};
use crate::identity::{ENGINE_VERSION, KERNEL_MARK, NODE_VERSION};
use crate::instance_lock::{self, InstanceLock};
use crate::logging::LogLevel;
use crate::settings::Settings;
use crate::{listen, logging, systemd, ulimits};

pub fn run(matches: &ArgMatches) -> Result<()> {
    if matches.get_flag("version") {
        println!("Docker version {ENGINE_VERSION}, build pontoon");
        return Ok(());
    }
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let mut settings = Settings::read(matches)?;
    if matches.get_one::<bool>("validate") == Some(&true) {
        settings.check_networks()?;
        // Provisioning may bring these files later.
        let files = settings
            .check_files()
            .unwrap_or_else(|error| vec![format!("{error:#}")]);
        for warning in settings.warnings.iter().chain(&files) {
            eprintln!("warning: {warning}");
        }
        println!("configuration OK");
        return Ok(());
    }
    if !rustix::process::geteuid().is_root() {
        bail!("the daemon needs to be started with root privileges");
    }
    let log_level = logging::start(&settings.log_level, settings.log_json)?;
    for warning in &settings.warnings {
        warn!("{warning}");
    }
    ulimits::raise_open_files(&mut settings.container_defaults.ulimits)?;
    // Containers must be able to read files like /etc/hosts, whatever umask the daemon was started with.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let runtime = threads::start().context("cannot start the daemon's threads")?;
    let served = runtime.block_on(serve(&settings, matches, log_level));
    logging::end();
    drop(runtime);
    if served.as_ref().is_err_and(disk::is_unwritable) {
        systemd::avoid_start_limit();
    }
    served
}

/// Records the former behaviour at the first start after an upgrade, and returns the settings that apply then.
fn with_kept_settings(settings: &Settings, matches: &ArgMatches) -> Result<Settings> {
    former_behaviour::record(settings)?;
    // The data root's disk may have been mounted since the settings were read.
    let mut current = Settings::read(matches)?;
    current
        .container_defaults
        .ulimits
        .clone_from(&settings.container_defaults.ulimits);
    for warning in &current.kept {
        warn!("{warning}");
    }
    for warning in docker_info::confinement_warnings(&current.container_defaults) {
        warn!("{warning}");
    }
    Ok(current)
}

async fn serve(settings: &Settings, matches: &ArgMatches, log_level: LogLevel) -> Result<()> {
    let (data_root, exec_root) = (&settings.data_root, &settings.exec_root);
    crate::data_root::await_mounts(data_root, exec_root).await?;
    let mut signals = Signals::register()?;
    crate::data_root::claim(data_root)?;
    migrate::Journal::check_complete(data_root)?;
    if let Err(error) = migrate::guard_earlier_move(data_root) {
        warn!("purging the package docker.io would delete the data root: {error:#}");
    }
    create_root(exec_root)?;
    let _pid_file = PidFile::create(&settings.pidfile)?;
    let mut lock = InstanceLock::acquire(KERNEL_MARK, data_root, exec_root).await?;
    instance_lock::check_dockerd()?;
    instance_lock::check_other_containers(data_root, exec_root)?;
    let settings = &with_kept_settings(settings, matches)?;
    let firewall = settings.firewall.clone();
    let release = move || netstate::release_docker_bridges(|v6| firewall.is_on(v6));
    if let Err(error) = tokio::task::spawn_blocking(release).await? {
        warn!(%error, "cannot remove the unused bridges that Docker has left, or their rules");
    }
    let balanced_cgroup =
        engine::unified_cgroup(&settings.cgroup_parent).filter(|cgroup| lock.lock_cgroup(cgroup));
    let mut listeners = listen::listen_all(&settings.hosts, &settings.group, exec_root).await?;
    let endpoints =
        listen::listen_apart(&settings.swarm_endpoints, &settings.group, &mut listeners).await?;
    let metrics = listen::metrics(settings.metrics_address.as_deref()).await?;

    let (ref settings, awaited_lease) = tokio::select! {
        applied = subnet_lease::apply(settings.clone()) => applied?,
        // It may wait for the store for a long time.
        () = signals.stop() => return Ok(()),
    };
    let setup = Setup::new(settings, balanced_cgroup);
    let kernel = setup.start_kernel().await?;
    flannel::follow(exec_root, &settings.firewall, &kernel).await?;
    let events = engine::Events::new();
    let plugins = Arc::new(plugin_client::Plugins::new(settings.plugin_dirs.clone()));
    plugins.create_socket_dir();
    let for_engine = engine::Config {
        api_sockets: [
            listen::unix_sockets(&listeners)?,
            listen::unix_sockets(&endpoints)?,
        ]
        .concat(),
        ..engine_config(settings)
    };
    let mut sockets = for_engine
        .api_sockets
        .iter()
        .filter_map(|socket| engine::socket_path(socket));
    let has_dockers_socket = sockets.any(|path| path == std::path::Path::new("/run/docker.sock"));
    if let Err(error) = crate::data_root::show_as_dockers(data_root, has_dockers_socket) {
        warn!("backup jobs and log shippers find nothing in Docker's data root: {error:#}");
    }
    let plugin_host = engine::PluginHost::start(&for_engine, plugins.clone()).await;
    let plugin_host = plugin_host.context("cannot restore the plugins")?;
    let names = settings.authorization_plugins.clone();
    let authorization = plugin_client::Authorization::new(plugins.clone(), names).await;
    let authorization = authorization.context("invalid authorization plugin")?;
    let stand_in = StandIn::new(exec_root, setup.arguments("stand-in"), settings.away_grace);
    let config = cnm::Config {
        missed_news: stand_in.news().await,
        ..setup.network_config()
    };
    if let Err(error) = follower::leave_setup(&setup) {
        warn!(%error, "this host will learn nothing of the others while the daemon is away");
    }
    let sender = publish_network_events(&events);
    let networks = cnm::Controller::start(
        config,
        kernel.clone(),
        drivers::all(),
        Some(plugins.clone()),
        sender,
    )
    .await;
    let networks = networks.context("cannot restore the networks")?;
    if let Some(lease) = awaited_lease {
        lease.show(networks.clone());
    }
    let system = SystemInfo::gather(docker_info::shown_settings(settings))?;
    // Before the containers, which may need these networks.
    let anywhere = swarm_node::Anywhere::restore(
        data_root.join("swarm"),
        settings.exec_root.clone(),
        settings.tunnel_excluded_interfaces.clone(),
        kernel.clone(),
        setup.supervise_tunnel("anywhere.sock"),
        networks.clone(),
        stand_in.clone(),
    )
    .await;
    let mesh = mesh::start(settings, &networks, kernel, &stand_in).await?;
    let cluster_store = match &settings.cluster_store {
        Some(store) => Some(cluster_store::start(store, &system, &networks, &stand_in).await?),
        None => None,
    };
    let engine = engine::Engine::start(for_engine, networks.clone(), plugin_host, events).await;
    let engine = engine.context("cannot restore the containers")?;
    stand_in.start_following(networks.clone());
    if let Some(joined) = &mesh {
        joined.set_containers(Arc::new(mesh::OwnContainers(engine.clone())));
    }
    let builder = builder::Builder::start(&engine);
    let swarm_labels = Arc::new(ArcSwap::from_pointee(settings.labels.clone()));
    let (manager_connections, managers) = engine_api::ManagerListener::new();
    let config = cluster_config(
        settings,
        &system,
        manager_connections,
        swarm_labels.clone(),
        &stand_in,
        setup.tunnels(),
        swarm_node::Plugins(plugins.clone()),
    )?;
    let cluster =
        swarm_node::Cluster::start(config, engine.clone(), networks.clone(), anywhere).await;
    let cluster = cluster.context("cannot restore this node's swarm membership")?;
    if mesh.is_none() && cluster_store.is_none() && !cluster.has_membership() {
        stand_in.relieve().await;
    }
    boxed::spawn(networks.clone().keep_host_exposed());
    if let Some(settings) = &settings.discovery {
        swarm_node::discovery::start(settings.clone(), cluster.clone())?;
    }
    let backend = Backend {
        engine: engine.clone(),
        builder: builder.clone(),
        networks,
        cluster: cluster.clone(),
        mesh,
        system: Arc::new(ArcSwap::from_pointee(system)),
        authorization,
    };
    if let Some(listener) = metrics {
        boxed::spawn(engine_api::serve_metrics(listener, backend.clone()));
    }
    let mut api = ApiServers::start(
        listeners,
        endpoints,
        managers,
        settings.tls.as_ref(),
        &backend,
    );
    sidecar::return_free_memory();
    systemd::start_watchdog();
    systemd::notify(NotifyState::Ready);
    info!(version = ENGINE_VERSION, hosts = ?settings.hosts, "daemon is ready");

    let mut reload = Reload {
        matches,
        settings: settings.clone(),
        log_level,
        backend,
        swarm_labels,
        cluster_store,
        stand_in: &stand_in,
    };
    loop {
        tokio::select! {
            request = signals.next() => match request {
                Request::Stop => break,
                Request::Reload => {
                    systemd::notify(NotifyState::Reloading);
                    reload.run().await;
                    systemd::notify(NotifyState::Ready);
                }
            },
            moved = cluster_store::moved(reload.settings.cluster_store.as_ref()) => {
                if let Err(error) = cluster_store::follow(&mut reload.cluster_store, &moved, &reload.backend, &stand_in).await {
                    tracing::error!(error = format!("{error:#}"), "cannot share networks from the new address: restart the daemon");
                }
                reload.settings.cluster_store = Some(moved);
            }
            ended = api.unexpected_end() => return ended,
        }
    }
    systemd::notify(NotifyState::Stopping);
    api.stop().await;
    cluster.shutdown().await;
    if systemd::is_host_stopping().await {
        info!("the host shuts down: stopping all containers");
        stand_in.disable().await;
        engine.stop_for_shutdown().await;
    }
    stand_in.update(&reload.backend.networks).await;
    if let Some(member) = reload.cluster_store {
        member.shutdown().await;
    }
    builder.shutdown().await;
    engine.shutdown().await;
    listen::remove_files(&settings.hosts, exec_root);
    listen::remove_files(&settings.swarm_endpoints, exec_root);
    Ok(())
}

/// Returns a channel whose events of networks appear among the engine's.
fn publish_network_events(events: &engine::Events) -> UnboundedSender<cnm::NetworkEvent> {
    let (sender, mut network_events) = unbounded_channel::<cnm::NetworkEvent>();
    let events = events.clone();
    boxed::spawn(async move {
        while let Some(e) = network_events.recv().await {
            events.publish("network", e.action, &e.network_id, e.attributes, e.scope);
        }
    });
    sender
}

fn cluster_config(
    settings: &Settings,
    system: &SystemInfo,
    manager_connections: swarm_node::Connections,
    engine_labels: Arc<ArcSwap<Vec<String>>>,
    stand_in: &StandIn,
    tunnels: swarm_node::Tunnels,
    plugins: swarm_node::Plugins,
) -> Result<swarm_node::Config> {
    let swarm_store = settings.swarm_store.as_ref().map(|store| {
        let opened = kv::open(&store.location, &store.options);
        anyhow::Ok(swarm_node::ExternalStore {
            location: store.location.to_string(),
            store: opened.context("cannot use --swarm-store")?,
        })
    });
    Ok(swarm_node::Config {
        swarm_store: swarm_store.transpose()?,
        dir: settings.data_root.join("swarm"),
        exec_root: settings.exec_root.clone(),
        default_advertise_addr: settings.swarm_advertise_addr.clone(),
        engine_labels,
        generic_resources: settings.generic_resources.clone(),
        engine_version: NODE_VERSION.into(),
        engine_id: system.id.clone(),
        stand_in: stand_in.clone(),
        engine_api: manager_connections,
        manager_access: settings.manager_access.unwrap_or(true),
        tunnels,
        plugins,
    })
}
