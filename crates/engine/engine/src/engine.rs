//! The engine's handle, and the state that all operations share.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use engine_types::container::HostConfig;
use engine_types::{Error, ErrorKind, Result};
use registry::Registries;
use tokio::sync::watch;

use crate::config::Config;
use crate::database::{CONTAINERS, Records, Write};
use crate::error::{Doing, blocking};
use crate::events::Events;
use crate::image::download::Downloads;
use crate::image::store::Images;
use crate::log::changes::Watches;
use crate::log::forward::plugin::PluginLogs;
use crate::metrics::Metrics;
use crate::model::record::Record;
use crate::plugin::host::PluginHost;
use crate::runtime::oci::Runtimes;
use crate::runtime::{cgroup, systemd};
use crate::spec::cdi;
use crate::spec::seccomp;
use crate::state::container::Container;
use crate::state::containers::Containers;
use crate::state::execs::Execs;
use crate::volume::store::Volumes;

/// A handle on the engine; clones share one engine.
#[derive(Clone)]
pub struct Engine {
    pub(crate) inner: Arc<Inner>,
}

/// State shared by all handles, tasks and requests.
pub(crate) struct Inner {
    /// As at the start; `runtimes` has the current one.
    pub config: Config,
    pub networks: cnm::Controller,
    pub events: Events,
    pub metrics: Metrics,
    pub store: Arc<Records>,
    pub images: Images,
    pub downloads: Downloads,
    /// Layers that may be uploaded at once.
    pub uploads: tokio::sync::Semaphore,
    pub volumes: Arc<Volumes>,
    pub runtimes: Arc<Runtimes>,
    pub plugins: PluginHost,
    /// Folder for temporary files, emptied at start.
    pub tmp: PathBuf,
    pub containers: Containers,
    pub logs: Watches,
    pub plugin_logs: PluginLogs,
    pub execs: Execs,
    /// True after `shutdown`: the next daemon deals with exits and restarts.
    pub closing: watch::Sender<bool>,
    /// The host shuts down: no container starts any more.
    pub host_stopping: AtomicBool,
}

impl Inner {
    /// By the current settings.
    pub fn registries(&self) -> Registries {
        Registries::new(self.runtimes.config.load().registries.clone())
    }

    /// `<data-root>/containers/<id>`
    pub fn data_dir(&self, id: &str) -> PathBuf {
        self.config.data_root.join("containers").join(id)
    }

    /// `<exec-root>/containers/<id>`: the OCI bundle.
    pub fn bundle(&self, id: &str) -> PathBuf {
        self.config.exec_root.join("containers").join(id)
    }

    pub fn rootfs(&self, id: &str) -> PathBuf {
        self.data_dir(id).join("rootfs")
    }

    /// Queues the record to be written; the future resolves when it is on disk. After a failure,
    /// the record is written as soon as the disk takes it. Fails if the container was removed.
    pub fn save(
        &self,
        container: &Container,
    ) -> Result<impl Future<Output = Result<()>> + Send + 'static + use<>> {
        container.unless_deleted(|record| {
            let write = Write::container(&container.id, record)?;
            Ok(self.store.write_or_retry(write))
        })?
    }

    /// Like [`Self::save`], for a record that is newer than the one in memory.
    pub async fn save_record(&self, container: &Container, record: &Record) -> Result<()> {
        let write = Write::container(&container.id, record)?;
        let saved = container.unless_deleted(|_| self.store.write_or_retry(write))?;
        saved.await
    }

    /// Queues the record to be written, and does not wait for the disk.
    pub fn save_soon(&self, container: &Container) {
        if let Err(error) = self.save(container)
            && error.kind != ErrorKind::NotFound
        {
            tracing::error!(id = container.id, %error, "failed to save container");
        }
    }

    /// Deletes the record from the disk. No write of it can follow, unless this fails.
    pub async fn delete_record(&self, container: &Container) -> Result<()> {
        container.set_deleted(true);
        let deletion = Write {
            table: CONTAINERS,
            key: container.id.clone(),
            value: None,
        };
        let deleted = self.store.write(vec![deletion]).await;
        if deleted.is_err() {
            container.set_deleted(false);
        }
        deleted
    }

    /// Publishes a container event with Docker's attributes: image, name, labels, and `more`.
    pub fn event(&self, container: &Container, action: &str, more: &[(&str, String)]) {
        let mut attributes: BTreeMap<String, String> = container.with(|record| {
            let mut attributes = record.config.labels.clone().unwrap_or_default();
            attributes.insert("image".to_owned(), record.config.image.clone());
            attributes.insert("name".to_owned(), record.name.clone());
            attributes
        });
        for (key, value) in more {
            attributes.insert((*key).to_owned(), value.clone());
        }
        self.events
            .publish("container", action, &container.id, attributes, "local");
    }

    /// Chooses the runtime of a new container that names none.
    pub async fn runtime_for(&self, host: &HostConfig) -> String {
        let in_scope = cgroup::is_managed(cgroup::parent(host, &self.config.cgroup_parent));
        // With crun, an exec inherits its OOM score from monitor, and monitor 2.1 resets that to 0.
        let allows_crun = (!in_scope || (self.config.crun_under_systemd && systemd::has_bus()))
            && host.oom_score_adj == 0
            && !seccomp::is_custom(host, &self.config.defaults.seccomp);
        self.runtimes.for_new_container(allows_crun).await
    }

    /// Waits while the disk is stalled. Call this before a change that writes files while it holds the lock of a network.
    pub async fn await_disk(&self) {
        let dir = self.tmp.clone();
        let _ = blocking(move || tempfile::tempfile_in(dir).doing("write to the data root")).await;
    }

    pub fn is_host_stopping(&self) -> bool {
        self.host_stopping.load(Ordering::SeqCst)
    }

    pub fn is_closing(&self) -> bool {
        *self.closing.borrow()
    }

    /// Resolves when the engine shuts down.
    pub async fn closed(&self) {
        // This cannot fail: the sender lives as long as `self`.
        let _ = self.closing.subscribe().wait_for(|closing| *closing).await;
    }
}

impl Engine {
    pub fn metrics(&self) -> &Metrics {
        &self.inner.metrics
    }

    pub fn events(&self) -> &Events {
        &self.inner.events
    }

    /// The configuration as of the last [`reload`](Self::reload).
    pub fn config(&self) -> Arc<Config> {
        self.inner.runtimes.config.load_full()
    }

    /// Fails if another folder has taken the data root's place.
    pub fn check_data_root(&self) -> Result<()> {
        disk::check_root(&self.inner.config.data_root).map_err(Error::system)
    }

    /// The program of the default OCI runtime.
    pub fn default_runtime(&self) -> Result<PathBuf> {
        self.inner.runtimes.safe_binary("")
    }

    /// The name of the OCI runtime that a new container gets.
    pub async fn runtime_for_new_containers(&self) -> String {
        self.inner.runtime_for(&Default::default()).await
    }

    /// The addresses that `host-gateway` stands for.
    pub fn host_gateway(&self) -> Vec<IpAddr> {
        self.inner.networks.host_gateway()
    }

    /// The folder for temporary files, which each start empties.
    pub fn temp_dir(&self) -> &Path {
        &self.inner.tmp
    }

    /// Uses other runtimes, defaults and registries from now on. Other changes have no effect.
    pub fn reload(&self, config: Config) {
        self.inner.runtimes.reload(config);
    }

    /// Full id of a name, id or unique id prefix.
    pub fn resolve(&self, id: &str) -> Result<String> {
        Ok(self.inner.containers.find(id)?.id.clone())
    }

    /// The devices that the host's CDI specifications describe, and what is wrong with the files that are left out.
    pub async fn cdi_devices(&self) -> Result<(BTreeSet<String>, Vec<String>)> {
        let dirs = self.inner.runtimes.config.load().device_specs.clone();
        blocking(move || Ok(cdi::names(&dirs))).await
    }

    /// Numbers of running, paused and stopped containers, and of images.
    pub fn counts(&self) -> (usize, usize, usize, usize) {
        let (mut running, mut paused, mut stopped) = (0, 0, 0);
        for container in self.inner.containers.all() {
            match container.with(|record| record.state.status()) {
                "running" | "restarting" => running += 1,
                "paused" => paused += 1,
                _ => stopped += 1,
            }
        }
        (running, paused, stopped, self.inner.images.count())
    }
}
