//! The plugins of this host. They are found by name and activated when they are first needed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use cnm::driver::Driver;
use cnm::model::Scope;
use cnm::plugin::{IpamPlugin, NetworkPlugin};
use engine_types::{Error, Result};

use crate::client::{Client, DEFAULT_TIMEOUT};
use crate::discovery::{PluginSpec, find, names};
use crate::ipam::IpamDriver;
use crate::network::NetworkDriver;
use crate::volume::VolumeDriver;
use crate::wire::Manifest;

/// Docker's plugin directories. The first is for sockets, the others are for specification files.
pub fn default_dirs() -> Vec<PathBuf> {
    [
        "/run/docker/plugins",
        "/etc/docker/plugins",
        "/usr/lib/docker/plugins",
    ]
    .map(PathBuf::from)
    .to_vec()
}

/// Time for a plugin to answer when all plugins are asked.
const SCAN: Duration = Duration::from_secs(5);

/// Plugins by name.
pub struct Plugins {
    dirs: Vec<PathBuf>,
    timeout: Duration,
    /// One slot per plugin. It is locked during the activation, so that only callers of the same plugin wait.
    slots: Mutex<BTreeMap<String, Slot>>,
}

type Slot = Arc<tokio::sync::Mutex<Option<ActivePlugin>>>;

/// A plugin after its activation, with the drivers that it implements.
#[derive(Clone)]
struct ActivePlugin {
    spec: PluginSpec,
    network: Option<Arc<NetworkDriver>>,
    ipam: Option<Arc<IpamDriver>>,
    authorization: Option<Client>,
    volumes: Option<VolumeDriver>,
}

impl Plugins {
    pub fn new(dirs: Vec<PathBuf>) -> Self {
        Self::with_timeout(dirs, DEFAULT_TIMEOUT)
    }

    pub fn with_timeout(dirs: Vec<PathBuf>, timeout: Duration) -> Self {
        Self {
            dirs,
            timeout,
            slots: Mutex::default(),
        }
    }

    async fn get(&self, name: &str) -> Result<ActivePlugin> {
        let spec = find(&self.dirs, name)
            .map_err(|why| Error::system(format!("specification of plugin {name:?}: {why}")))?;
        let spec = spec.ok_or_else(|| Error::not_found(format!("plugin {name:?} not found")))?;
        let slot = {
            let mut slots = self.slots.lock().unwrap_or_else(|e| e.into_inner());
            slots.entry(name.to_string()).or_default().clone()
        };
        let timed_out = |_| {
            Error::system(format!(
                "plugin {name:?} is being activated and has not answered within {} seconds",
                self.timeout.as_secs()
            ))
        };
        let mut slot = tokio::time::timeout(self.timeout, slot.lock())
            .await
            .map_err(timed_out)?;
        if let Some(active) = slot.as_ref().filter(|active| active.spec == spec) {
            return Ok(active.clone());
        }
        let active = self.activate(name, spec).await?;
        *slot = Some(active.clone());
        Ok(active)
    }

    async fn activate(&self, name: &str, spec: PluginSpec) -> Result<ActivePlugin> {
        let client = Client::new(name, &spec, self.timeout)
            .map_err(|why| Error::system(format!("plugin {name:?}: {why}")))?;
        let manifest: Manifest = client.call("Plugin.Activate", &()).await?;
        let implements = |what: &str| manifest.implements.iter().any(|i| i == what);
        let network = match implements("NetworkDriver") {
            true => Some(Arc::new(NetworkDriver::start(client.clone()).await?)),
            false => None,
        };
        let authorization = implements("authz").then(|| client.clone());
        let volumes = implements("VolumeDriver").then(|| VolumeDriver(client.clone()));
        let ipam = match implements("IpamDriver") {
            true => Some(Arc::new(IpamDriver::start(client).await?)),
            false => None,
        };
        tracing::info!(plugin = name, address = %spec.address, implements = ?manifest.implements, "plugin activated");
        Ok(ActivePlugin {
            spec,
            network,
            ipam,
            authorization,
            volumes,
        })
    }

    /// Returns the client of an authorization plugin.
    pub(crate) async fn authorization(&self, name: &str) -> Result<Client> {
        let client = self.get(name).await?.authorization;
        client.ok_or_else(|| not_implemented(name, "authz"))
    }

    pub async fn volume_driver(&self, name: &str) -> Result<VolumeDriver> {
        let driver = self.get(name).await?.volumes;
        driver.ok_or_else(|| not_implemented(name, "VolumeDriver"))
    }

    /// The volume drivers of all plugins, by name. An error if a plugin does not say within a few seconds what it is.
    pub async fn volume_drivers(&self) -> Vec<(String, Result<VolumeDriver>)> {
        let found = names(&self.dirs).into_iter().map(async |name| {
            let spec = find(&self.dirs, &name).ok()??;
            let client = Client::new(&name, &spec, self.timeout).ok()?;
            let activated = tokio::time::timeout(SCAN, async {
                // Do not wait for a plugin that has ended and left its socket.
                match client.is_reachable().await {
                    true => self.get(&name).await.ok()?.volumes,
                    false => None,
                }
            });
            let driver = match activated.await {
                Ok(driver) => Ok(driver?),
                Err(_) => Err(Error::system(format!("plugin {name:?} does not answer"))),
            };
            Some((name, driver))
        });
        let found = futures_util::future::join_all(found).await;
        found.into_iter().flatten().collect()
    }
}

fn not_implemented(name: &str, what: &str) -> Error {
    Error::system(format!(
        "plugin {name:?} does not implement the requested driver ({what})"
    ))
}

#[async_trait]
impl cnm::plugin::Plugins for Plugins {
    fn driver(&self, name: &str, scope: Scope) -> Arc<dyn Driver> {
        Arc::new(drivers::Remote::new(name, scope))
    }

    async fn network(&self, name: &str) -> Result<Arc<dyn NetworkPlugin>> {
        match self.get(name).await?.network {
            Some(driver) => Ok(driver),
            None => Err(not_implemented(name, "NetworkDriver")),
        }
    }

    async fn ipam(&self, name: &str) -> Result<Arc<dyn IpamPlugin>> {
        match self.get(name).await?.ipam {
            Some(driver) => Ok(driver),
            None => Err(not_implemented(name, "IpamDriver")),
        }
    }
}
