//! The plugins of this host. They are found by name and activated when they are first needed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cnm::driver::Driver;
use cnm::model::Scope;
use cnm::plugin::{IpamPlugin, NetworkPlugin};
use engine_types::{Error, ErrorKind, Result};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::address::Address;
use crate::client::{CallError, Client, DEFAULT_TIMEOUT, WHILE_HANGING};
use crate::discovery::{PluginSpec, SocketId, find, names};
use crate::ipam::IpamDriver;
use crate::log::LogDriver;
use crate::managed::{Kind, Managed, State};
use crate::network::NetworkDriver;
use crate::tls::TlsConfig;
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

/// Plugins by name. A managed plugin takes precedence over one that runs on the host.
pub struct Plugins {
    dirs: Vec<PathBuf>,
    timeout: Duration,
    /// By id.
    managed: watch::Sender<BTreeMap<String, Managed>>,
    changes: watch::Sender<()>,
    active: Mutex<BTreeMap<String, ActivePlugin>>,
    /// Plugins of the host that did not answer when all were last asked.
    silent: Mutex<BTreeSet<String>>,
    /// One lock per plugin, held during its activation, so that only callers of the same plugin wait.
    activating: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

/// One run of a plugin. The next run is activated again.
#[derive(Clone, PartialEq)]
enum Source {
    Host(PluginSpec, Option<SocketId>),
    Managed(Managed),
}

impl Source {
    fn host(spec: PluginSpec) -> Self {
        let socket = spec.socket_id();
        Self::Host(spec, socket)
    }
}

/// A plugin after its activation.
#[derive(Clone)]
struct ActivePlugin {
    source: Source,
    kinds: Vec<Kind>,
    client: Client,
    network: Option<Arc<NetworkDriver>>,
    ipam: Option<Arc<IpamDriver>>,
}

impl Plugins {
    pub fn new(dirs: Vec<PathBuf>) -> Self {
        Self::with_timeout(dirs, DEFAULT_TIMEOUT)
    }

    pub fn with_timeout(dirs: Vec<PathBuf>, timeout: Duration) -> Self {
        Self {
            dirs,
            timeout,
            managed: watch::Sender::default(),
            changes: watch::Sender::default(),
            active: Mutex::default(),
            silent: Mutex::default(),
            activating: Mutex::default(),
        }
    }

    /// Creates the directory for sockets, as dockerd does at each start. Plugins mount it, or `/run/docker`, and a boot empties
    /// `/run`.
    pub fn create_socket_dir(&self) {
        let Some(dir) = self.dirs.first() else {
            return;
        };
        if let Err(error) = DirBuilder::new().recursive(true).mode(0o700).create(dir) {
            tracing::warn!(dir = %dir.display(), %error, "cannot create the directory for plugins' sockets");
        }
    }

    /// Records the state of the managed plugin `id`, or with `None` that it is removed.
    pub fn set_managed(&self, id: &str, plugin: Option<Managed>) {
        self.managed.send_modify(|all| {
            all.remove(id);
            all.extend(plugin.map(|plugin| (id.to_owned(), plugin)));
        });
        self.changes.send_replace(());
    }

    /// Fires when a managed plugin has changed, or any plugin has been activated. Plugins on the host come and go without notice.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub fn managed(&self, name: &str) -> Option<Managed> {
        let all = self.managed.borrow();
        all.values().find(|plugin| plugin.is_called(name)).cloned()
    }

    /// The warnings of `docker info` about managed plugins that should run and do not, and about plugins that hang.
    pub fn warnings(&self) -> Vec<String> {
        let all = self.managed.borrow();
        let warnings = all.values().filter_map(|plugin| match &plugin.state {
            State::Down(why) => Some(format!(
                "WARNING: plugin {} is not running: {why}",
                plugin.name
            )),
            _ => None,
        });
        let mut warnings = Vec::from_iter(warnings);
        drop(all);
        for (name, plugin) in &*self.active.lock() {
            if plugin.client.hangs() {
                warnings.push(format!(
                    "WARNING: plugin {name} has not answered its last call"
                ));
            }
        }
        warnings
    }

    /// Whether a plugin of this name runs on the host, or has a specification file there.
    pub fn is_on_host(&self, name: &str) -> bool {
        find(&self.dirs, name) != Ok(None)
    }

    /// Returns the name that listings show: `rclone:latest` for the managed plugin `rclone`. Other names stay.
    pub fn full_name(&self, name: &str) -> String {
        let managed = self.managed(name);
        managed.map_or_else(|| name.to_owned(), |plugin| plugin.name)
    }

    /// The managed plugins that run or start, and those of the host that have answered once and are still installed. Asks none of them.
    pub fn known(&self) -> Vec<(Kind, String)> {
        let mut known = BTreeSet::new();
        for plugin in self.managed.borrow().values() {
            if matches!(plugin.state, State::Starting | State::Running(_)) {
                known.extend(plugin.kinds.iter().map(|kind| (*kind, plugin.name.clone())));
            }
        }
        let active = self.active.lock().clone();
        for (name, plugin) in active {
            if let Source::Host(spec, _) = plugin.source
                && find(&self.dirs, &name) == Ok(Some(spec))
            {
                known.extend(plugin.kinds.iter().map(|kind| (*kind, name.clone())));
            }
        }
        known.into_iter().collect()
    }

    /// Like [`Self::known`], after the host's new plugins have had a few seconds to say what they are.
    pub async fn available(&self) -> Vec<(Kind, String)> {
        let names = names(&self.dirs).unwrap_or_else(|error| {
            tracing::debug!(error, "cannot look for new plugins");
            BTreeSet::new()
        });
        join_all(names.iter().map(|name| self.scan(name))).await;
        self.known()
    }

    /// Activates a plugin of the host if it listens. Returns an error if it is unknown what the plugin is.
    async fn scan(&self, name: &str) -> Option<Result<ActivePlugin>> {
        let unreadable = |why| Some(Err(Error::unavailable(format!("its specification: {why}"))));
        let spec = match find(&self.dirs, name) {
            Ok(spec) => spec?,
            Err(why) => return unreadable(why),
        };
        let client = match Client::new(name, &spec, self.timeout) {
            Ok(client) => client,
            Err(why) => return unreadable(why),
        };
        let was_silent = self.silent.lock().contains(name);
        let limit = if was_silent { WHILE_HANGING } else { SCAN };
        let activated = tokio::time::timeout(limit, async {
            // Do not wait for a plugin that has ended and left its socket.
            match client.listens().await {
                Ok(true) => {}
                Ok(false) => return None,
                Err(error) => return Some(Err(error.into())),
            }
            match self.activated(name, Source::host(spec)).await {
                // The program does not speak the protocol, and so has no volumes.
                Err(error) if error.kind != ErrorKind::Unavailable => None,
                activated => Some(activated),
            }
        });
        let Ok(plugin) = activated.await else {
            self.silent.lock().insert(name.to_owned());
            return Some(Err(no_answer(name)));
        };
        self.silent.lock().remove(name);
        plugin
    }

    async fn get(&self, name: &str, kind: Kind) -> Result<ActivePlugin> {
        let plugin = match self.running(name).await? {
            Some(managed) => {
                let name = managed.name.clone();
                self.activated(&name, Source::Managed(managed)).await?
            }
            None => {
                let spec = find(&self.dirs, name).map_err(|why| {
                    Error::system(format!("specification of plugin {name:?}: {why}"))
                })?;
                let spec =
                    spec.ok_or_else(|| Error::not_found(format!("plugin {name:?} not found")))?;
                self.activated(name, Source::host(spec)).await?
            }
        };
        if !plugin.kinds.contains(&kind) {
            return Err(not_implemented(name, kind));
        }
        Ok(plugin)
    }

    /// Finds a managed plugin, and waits for it while it starts.
    async fn running(&self, name: &str) -> Result<Option<Managed>> {
        let is_awaited =
            |plugin: &Managed| plugin.is_called(name) && plugin.state == State::Starting;
        let mut all = self.managed.subscribe();
        let settled = async {
            all.wait_for(|all| !all.values().any(is_awaited))
                .await
                .map(drop)
        };
        let _ = tokio::time::timeout(self.timeout, settled).await;
        let Some(plugin) = self.managed(name) else {
            return Ok(None);
        };
        match &plugin.state {
            State::Running(_) => Ok(Some(plugin)),
            State::Disabled => Err(Error::conflict(format!("plugin {name} found but disabled"))),
            State::Starting => Err(Error::system(format!(
                "plugin {:?} is still starting",
                plugin.name
            ))),
            State::Down(why) => Err(Error::system(format!(
                "plugin {:?} is not running: {why}",
                plugin.name
            ))),
        }
    }

    async fn activated(&self, name: &str, source: Source) -> Result<ActivePlugin> {
        let activating = self
            .activating
            .lock()
            .entry(name.to_owned())
            .or_default()
            .clone();
        let timed_out = |_| {
            Error::system(format!(
                "plugin {name:?} is being activated and has not answered within {} seconds",
                self.timeout.as_secs()
            ))
        };
        let _activating = tokio::time::timeout(self.timeout, activating.lock())
            .await
            .map_err(timed_out)?;
        let known = self.active.lock().get(name).cloned();
        if let Some(active) = known.filter(|active| active.source == source) {
            return Ok(active);
        }
        let active = self.activate(name, source).await?;
        self.active.lock().insert(name.to_owned(), active.clone());
        self.changes.send_replace(());
        Ok(active)
    }

    async fn activate(&self, name: &str, source: Source) -> Result<ActivePlugin> {
        let connect = |spec: &PluginSpec, timeout: Duration| {
            Client::new(name, spec, timeout)
                .map_err(|why| Error::system(format!("plugin {name:?}: {why}")))
        };
        let (client, kinds) = match &source {
            Source::Host(spec, _) => {
                let client = connect(spec, self.timeout)?;
                let manifest: Manifest = match client.call("Plugin.Activate", &()).await {
                    Ok(manifest) => manifest,
                    Err(error @ CallError::InvalidAnswer { .. }) => return Err(error.into()),
                    Err(error) if error.is_unknown_method() => return Err(error.into()),
                    // It may be any kind of plugin.
                    Err(error) => return Err(Error::unavailable(error)),
                };
                let kinds = manifest
                    .implements
                    .iter()
                    .filter_map(|name| Kind::parse(name));
                (client, kinds.collect())
            }
            // Its configuration says what it is. Some do not implement `Plugin.Activate`.
            Source::Managed(plugin) => {
                let spec = PluginSpec {
                    address: Address::Unix(plugin.socket.clone()),
                    tls: TlsConfig::default(),
                };
                let client = connect(&spec, plugin.timeout.unwrap_or(self.timeout))?;
                (client, plugin.kinds.clone())
            }
        };
        let mut active = ActivePlugin {
            source,
            kinds,
            client,
            network: None,
            ipam: None,
        };
        if active.kinds.contains(&Kind::Network) {
            active.network = Some(Arc::new(NetworkDriver::start(active.client.clone()).await?));
        }
        if active.kinds.contains(&Kind::Ipam) {
            active.ipam = Some(Arc::new(IpamDriver::start(active.client.clone()).await?));
        }
        tracing::info!(plugin = name, implements = ?active.kinds, "plugin activated");
        Ok(active)
    }

    /// Returns the client of an authorization plugin.
    pub(crate) async fn authorization(&self, name: &str) -> Result<Client> {
        Ok(self.get(name, Kind::Authorization).await?.client)
    }

    pub async fn log_driver(&self, name: &str) -> Result<LogDriver> {
        let plugin = self.get(name, Kind::Log).await?;
        let root = match plugin.source {
            Source::Host(..) => "/".into(),
            Source::Managed(managed) => managed.log_root,
        };
        Ok(LogDriver {
            client: plugin.client,
            root,
        })
    }

    pub async fn volume_driver(&self, name: &str) -> Result<VolumeDriver> {
        self.get(name, Kind::Volume).await.map(volume_driver)
    }

    /// The names of the plugins that may have volumes. Asks none of them.
    pub fn volume_candidates(&self) -> Result<Vec<String>> {
        let on_host =
            names(&self.dirs).map_err(|why| Error::system(why).context("look for plugins"))?;
        let mut candidates = Vec::new();
        for plugin in self.managed.borrow().values() {
            if plugin.state != State::Disabled && plugin.kinds.contains(&Kind::Volume) {
                candidates.push(plugin.name.clone());
            }
        }
        candidates.extend(on_host);
        Ok(candidates)
    }

    /// Returns the driver of one of the [`Self::volume_candidates`], or `None` if it is something else. Fails if the plugin is not
    /// ready within a few seconds.
    pub async fn candidates_driver(&self, name: &str) -> Result<Option<VolumeDriver>> {
        if self.managed(name).is_some_and(|plugin| plugin.name == name) {
            let driver = tokio::time::timeout(SCAN, self.volume_driver(name)).await;
            return driver.map_err(|_| no_answer(name))?.map(Some);
        }
        let scanned = self.scan(name).await;
        let known = self.active.lock().get(name).cloned();
        let has_volumes = known.map(|known| known.kinds.contains(&Kind::Volume));
        match (scanned, has_volumes) {
            (_, Some(false)) | (None, None) => Ok(None),
            (Some(plugin), _) => Ok(Some(volume_driver(plugin?))),
            // A plugin that has ended still has its volumes.
            (None, Some(true)) => Err(Error::system(format!("plugin {name:?} is not running"))),
        }
    }
}

fn volume_driver(plugin: ActivePlugin) -> VolumeDriver {
    let files = match plugin.source {
        Source::Host(..) => None,
        Source::Managed(managed) => Some(managed.files),
    };
    VolumeDriver {
        client: plugin.client,
        files,
    }
}

fn no_answer(name: &str) -> Error {
    Error::system(format!("plugin {name:?} does not answer"))
}

fn not_implemented(name: &str, kind: Kind) -> Error {
    Error::system(format!(
        "plugin {name:?} does not implement the requested driver ({})",
        kind.protocol()
    ))
}

#[async_trait]
impl cnm::plugin::Plugins for Plugins {
    fn driver(&self, name: &str, scope: Scope) -> Arc<dyn Driver> {
        Arc::new(drivers::Remote::new(name, scope))
    }

    fn full_name(&self, name: &str) -> String {
        Self::full_name(self, name)
    }

    fn changes(&self) -> watch::Receiver<()> {
        Self::changes(self)
    }

    async fn network(&self, name: &str) -> Result<Arc<dyn NetworkPlugin>> {
        match self.get(name, Kind::Network).await?.network {
            Some(driver) => Ok(driver),
            None => Err(not_implemented(name, Kind::Network)),
        }
    }

    async fn ipam(&self, name: &str) -> Result<Arc<dyn IpamPlugin>> {
        match self.get(name, Kind::Ipam).await?.ipam {
            Some(driver) => Ok(driver),
            None => Err(not_implemented(name, Kind::Ipam)),
        }
    }
}
