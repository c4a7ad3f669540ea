//! Starts the network controller for an engine, with the networks and endpoints of the previous run.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cnm::driver::Firewall;
use cnm::model::Endpoint;
use cnm::{Controller, DefaultBridge};
use drivers::{Bridge, Engine};
use engine_types::{Error, Result};
use netstate::{NetState, Row};
use tokio::sync::{RwLock, mpsc};

use super::data_root;
use super::leases::Leases;

/// Marks our links, rules and tables. A Pontoon daemon may run on the same host: neither mark is a prefix of the other.
pub const MARK: &str = "plugin-pontoon";

/// See [`Config::grace`].
const GRACE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct Config {
    /// Directory for networks, endpoints, address pools and addresses.
    pub data: PathBuf,
    /// Directory in which releases up to 0.6.0 have stored endpoints.
    pub run: PathBuf,
    /// How long after a restart endpoints without a container and addresses unknown to the engine are kept.
    pub grace: Duration,
    /// Forward packets that are not containers' also if the plugin enabled forwarding.
    pub forward_no_drop: bool,
}

impl Config {
    pub fn new(data: PathBuf, run: PathBuf) -> Self {
        Self {
            data,
            run,
            grace: GRACE,
            forward_no_drop: false,
        }
    }
}

/// Serves one engine.
pub struct Server {
    kernel: NetState,
    pub(super) networks: Controller,
    pub(super) leases: Arc<Leases>,
    /// Each running call holds a read lock.
    pub(super) is_stopping: RwLock<bool>,
}

impl Server {
    /// Restores the networks and endpoints of the previous run. Traffic continues meanwhile.
    pub async fn start(config: Config, kernel: NetState) -> Result<Arc<Self>> {
        let host_id = data_root::open(&config.data, &config.run)?;
        let leases = Leases::open(&config.data, &host_id, config.grace)?;
        enable_forwarding(&config, &kernel).await?;
        let settings = cnm::Config {
            dir: config.data.join(data_root::CONTROLLER),
            bridge: DefaultBridge {
                disabled: true,
                ..DefaultBridge::default()
            },
            plugin_table: Some(MARK),
            ..cnm::Config::default()
        };
        let (events, _) = mpsc::unbounded_channel();
        let started = Controller::start(
            settings,
            kernel.clone(),
            vec![Arc::new(Bridge)],
            None,
            events,
        );
        let networks = started.await?;
        // A veth pair ends with its container, and with a reboot.
        let mut alive = Vec::new();
        for endpoint in networks.host_sides() {
            if is_on_host(&kernel, endpoint.veth()).await? {
                alive.push(endpoint.id);
            }
        }
        networks.restore(&alive).await?;
        let restored = networks.host_sides();
        let server = Arc::new(Self {
            kernel,
            networks,
            leases: Arc::new(leases),
            is_stopping: RwLock::new(false),
        });
        let cleanup = remove_abandoned(Arc::downgrade(&server), restored, config.grace);
        boxed::spawn(cleanup);
        Ok(server)
    }
}

/// Enables IPv4 forwarding even before there is a network. If dockerd has to enable it, it also sets the policy of the host's
/// FORWARD chain to DROP, and no rule in another table can override that. Our restrictions take the place of that policy.
async fn enable_forwarding(config: &Config, kernel: &NetState) -> Result<()> {
    if !config.forward_no_drop {
        let mut rows = drivers::forwarding_restrictions(&Firewall::default(), Engine::Other);
        cnm::move_to_table(rows.iter_mut().flatten(), MARK);
        let restricted = kernel.restrict_forwarding(rows).await;
        restricted.map_err(Error::system)?;
    }
    if let Err(error) = kernel.set("host", vec![Row::host_forwarding(false)]).await {
        tracing::error!(%error, "cannot enable IP forwarding");
    }
    Ok(())
}

async fn is_on_host(kernel: &NetState, link: String) -> Result<bool> {
    let kind = kernel.link_kind(link).await.map_err(Error::system)?;
    Ok(kind.is_some())
}

/// Removes endpoints that no container uses after the grace period. An engine that died while it created or deleted an
/// endpoint does not ask for it again. Such an endpoint is recognised by its container link, which is on the host.
async fn remove_abandoned(server: Weak<Server>, endpoints: Vec<Endpoint>, grace: Duration) {
    tokio::time::sleep(grace).await;
    let Some(server) = server.upgrade() else {
        return;
    };
    for Endpoint { id, ifname, .. } in endpoints {
        if let Ok(true) = is_on_host(&server.kernel, ifname).await {
            tracing::warn!(endpoint = id, "removing an endpoint that no container uses");
            if let Err(error) = server.networks.remove_host_side(&id).await {
                tracing::warn!(endpoint = id, %error, "failed to remove the endpoint");
            }
        }
    }
}
