//! Keeps the enabled plugins running, and tells their callers where they are.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use engine_types::id::is_hex;
use engine_types::plugin::Plugin;
use engine_types::{Error, Result};
use parking_lot::Mutex;
use plugin_client::{Files, Kind, Managed, Plugins, State};
use retry::Backoff;
use tokio::sync::{MutexGuard, oneshot};
use tokio::task::JoinHandle;

use super::process::{self, Process, clean_up};
use super::store::{PluginFolder, PluginRecord};
use crate::config::Config;
use crate::error::blocking;
use crate::runtime::oci::Runtimes;

/// Pauses before a plugin that has ended starts again.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
/// After a run of this length, the pauses begin with the shortest again.
const STABLE: Duration = Duration::from_secs(10);

/// The managed plugins of this host. Clones share them.
#[derive(Clone)]
pub struct PluginHost {
    pub(crate) runtimes: Arc<Runtimes>,
    pub(crate) clients: Arc<Plugins>,
    /// By id.
    all: Arc<Mutex<BTreeMap<String, Arc<Installed>>>>,
    /// Held from the check that a name is free until its plugin is there.
    pub(crate) adding: Arc<tokio::sync::Mutex<()>>,
}

pub(crate) struct Installed {
    pub folder: PluginFolder,
    record: Mutex<PluginRecord>,
    is_removed: AtomicBool,
    /// Held during each change of the plugin.
    lifecycle: tokio::sync::Mutex<Option<Supervisor>>,
}

/// The task that keeps an enabled plugin running.
pub(crate) struct Supervisor {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Installed {
    pub fn record(&self) -> PluginRecord {
        self.record.lock().clone()
    }

    /// Waits for other changes of the plugin. Fails if one of them has removed it.
    pub async fn lock(&self) -> Result<MutexGuard<'_, Option<Supervisor>>> {
        let supervisor = self.lifecycle.lock().await;
        self.check_present()?;
        Ok(supervisor)
    }

    fn check_present(&self) -> Result<()> {
        if self.is_removed.load(Ordering::SeqCst) {
            let name = self.record().plugin.name;
            return Err(Error::not_found(format!("plugin {name:?} not found")));
        }
        Ok(())
    }

    /// Replaces the record in memory, once it is on the disk.
    pub fn replace(&self, record: PluginRecord) {
        *self.record.lock() = record;
    }

    /// Refuses to store a plugin that has been removed.
    pub async fn save(&self, record: PluginRecord) -> Result<()> {
        self.check_present()?;
        let folder = self.folder.clone();
        let saved = blocking(move || folder.save(&record).map(|()| record));
        self.replace(saved.await?);
        Ok(())
    }
}

impl PluginHost {
    /// Takes over the plugins that run, and starts the other enabled ones in the background. Their callers wait for them.
    pub async fn start(config: &Config, clients: Arc<Plugins>) -> Result<Self> {
        // Early, because a process that another thread starts meanwhile would keep the file busy. A start tries again.
        let _ = crate::runtime::monitor::program();
        let host = Self {
            runtimes: Arc::new(Runtimes::new(config)),
            clients,
            all: Arc::default(),
            adding: Arc::default(),
        };
        for record in PluginFolder::load_all(&config.data_root)? {
            let installed = host.add(record.clone());
            if record.plugin.enabled {
                let process = Process::find(config, &record.plugin);
                host.publish(&record, State::Starting);
                *installed.lifecycle.lock().await = Some(host.supervise(record, process));
            } else {
                // The former daemon may have ended while it enabled or disabled the plugin.
                host.tear_down(&installed).await;
            }
        }
        Ok(host)
    }

    pub(crate) fn add(&self, record: PluginRecord) -> Arc<Installed> {
        let id = record.plugin.id.clone();
        self.publish(&record, State::Disabled);
        let installed = Arc::new(Installed {
            folder: PluginFolder::new(&self.runtimes.config.load().data_root, &id),
            record: Mutex::new(record),
            is_removed: AtomicBool::new(false),
            lifecycle: tokio::sync::Mutex::default(),
        });
        self.all.lock().insert(id, installed.clone());
        installed
    }

    pub(crate) fn forget(&self, id: &str) {
        if let Some(installed) = self.all.lock().remove(id) {
            installed.is_removed.store(true, Ordering::SeqCst);
        }
        self.clients.set_managed(id, None);
    }

    pub(crate) fn all(&self) -> Vec<Arc<Installed>> {
        self.all.lock().values().cloned().collect()
    }

    /// Finds a plugin by its name, its id or the beginning of its id.
    pub(crate) fn find(&self, name: &str) -> Result<Arc<Installed>> {
        let id = self.clients.managed(name).map(|plugin| plugin.id);
        let id = id.as_deref().unwrap_or(name);
        let all = self.all.lock();
        let mut found = all
            .iter()
            .filter(|(other, _)| is_hex(id) && other.starts_with(id));
        match (found.next(), found.next()) {
            (Some((_, installed)), None) => Ok(installed.clone()),
            (Some(_), Some(_)) => Err(Error::invalid(format!(
                "multiple plugins found for {name:?}"
            ))),
            (None, _) => Err(Error::not_found(format!("plugin {name:?} not found"))),
        }
    }

    pub(crate) fn publish(&self, record: &PluginRecord, state: State) {
        let engine = self.runtimes.config.load();
        let plugin = &record.plugin;
        let folder = PluginFolder::new(&engine.data_root, &plugin.id);
        let inside = &plugin.config.propagated_mount;
        let managed = Managed {
            id: plugin.id.clone(),
            name: plugin.name.clone(),
            kinds: kinds(plugin),
            state,
            socket: process::socket(&engine, plugin),
            timeout: (record.timeout > 0).then(|| Duration::from_secs(record.timeout.into())),
            files: Files {
                rootfs: folder.rootfs(),
                propagated: (!inside.is_empty())
                    .then(|| (inside.into(), folder.propagated_mount())),
            },
            log_root: process::bundle(&engine, &plugin.id),
        };
        self.clients.set_managed(&plugin.id, Some(managed));
    }

    /// Starts a plugin and stores it as enabled. If that fails, it stays disabled.
    pub(crate) async fn enable(
        &self,
        installed: &Installed,
        record: PluginRecord,
    ) -> Result<Supervisor> {
        let started = async {
            let mut process = Process::start(&self.runtimes, &record.plugin).await?;
            process.listening().await?;
            installed.save(record.clone()).await?;
            Ok(process)
        };
        match started.await {
            Ok(process) => {
                self.publish(&record, State::Running(process.pid));
                Ok(self.supervise(record, Some(process)))
            }
            Err(error) => {
                self.tear_down(installed).await;
                Err(error)
            }
        }
    }

    /// Ends a plugin, and unmounts its volumes.
    pub(crate) async fn stop(&self, installed: &Installed, supervisor: Option<Supervisor>) {
        if let Some(Supervisor { stop, task }) = supervisor {
            let _ = stop.send(());
            let _ = task.await;
        }
        self.tear_down(installed).await;
    }

    /// Stops all plugins because the host shuts down. They stay enabled.
    pub(crate) async fn stop_all(&self) {
        let stops = self.all().into_iter().map(async |installed| {
            let mut supervisor = installed.lifecycle.lock().await;
            self.stop(&installed, supervisor.take()).await;
        });
        futures_util::future::join_all(stops).await;
    }

    async fn tear_down(&self, installed: &Installed) {
        let plugin = installed.record().plugin;
        clean_up(&self.runtimes, &plugin.id).await;
        let folder = installed.folder.clone();
        if let Err(error) = blocking(move || folder.unmount()).await {
            tracing::warn!(plugin = plugin.name, %error, "failed to unmount the volumes of a plugin");
        }
    }

    fn supervise(&self, record: PluginRecord, process: Option<Process>) -> Supervisor {
        let (stop, stopped) = oneshot::channel();
        let host = self.clone();
        let task = boxed::spawn(async move { host.keep_running(&record, process, stopped).await });
        Supervisor { stop, task }
    }

    async fn keep_running(
        &self,
        record: &PluginRecord,
        mut first: Option<Process>,
        stopped: oneshot::Receiver<()>,
    ) {
        let plugin = &record.plugin;
        // A daemon that ends drops the sender, and leaves the plugin running.
        let stopped = async {
            if stopped.await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        tokio::pin!(stopped);
        let mut backoff = BACKOFF;
        loop {
            let begin = Instant::now();
            let started = match first.take() {
                Some(process) => Ok(process),
                None => {
                    clean_up(&self.runtimes, &plugin.id).await;
                    Process::start(&self.runtimes, plugin).await
                }
            };
            let (has_listened, why) = match started {
                Ok(mut process) => tokio::select! {
                    end = self.watch(record, &mut process) => end,
                    () = &mut stopped => return process.terminate().await,
                },
                Err(error) => (false, error),
            };
            if has_listened && begin.elapsed() >= STABLE {
                backoff.reset();
            }
            let pause = backoff.exact_pause();
            tracing::warn!(plugin = plugin.name, %why, "a plugin is not running: starting it again in {pause:?}");
            // Callers wait only for a plugin that is likely to be back at once.
            if has_listened && pause < Duration::from_secs(1) {
                self.publish(record, State::Starting);
            } else {
                self.publish(record, State::Down(why.message));
            }
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = &mut stopped => return,
            }
        }
    }

    /// Waits for the end of a run. Returns whether the plugin has listened, and why the run is over.
    async fn watch(&self, record: &PluginRecord, process: &mut Process) -> (bool, Error) {
        if let Err(error) = process.listening().await {
            return (false, error);
        }
        self.publish(record, State::Running(process.pid));
        (true, process.exit().await)
    }
}

pub(crate) fn kinds(plugin: &Plugin) -> Vec<Kind> {
    let capabilities = plugin.config.interface.capabilities();
    capabilities.filter_map(Kind::parse).collect()
}
