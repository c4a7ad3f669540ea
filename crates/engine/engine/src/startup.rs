//! Starts the engine on its data folder, and shuts it down while containers keep running.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use engine_types::{Error, Result};
use tokio::sync::{Semaphore, watch};

use crate::config::Config;
use crate::container::tool_files;
use crate::database::{Records, STORE};
use crate::engine::{Engine, Inner};
use crate::error::Doing;
use crate::events::Events;
use crate::files::directory::{ids_in, remove_dir, set_mode};
use crate::image::download::Downloads;
use crate::image::store::Images;
use crate::log::changes::Watches;
use crate::log::forward::plugin::PluginLogs;
use crate::metrics::Metrics;
use crate::plugin::host::PluginHost;
use crate::runtime::{apparmor, cgroup, conmon};
use crate::state::containers::Containers;
use crate::state::execs::Execs;
use crate::volume::sources;
use crate::volume::store::Volumes;

impl Engine {
    /// Opens the store and takes over the containers that are still running.
    pub async fn start(
        config: Config,
        networks: cnm::Controller,
        plugins: PluginHost,
        events: Events,
    ) -> Result<Self> {
        // Read everything before anything is removed: what no record names is taken for the remains of a crash.
        let data_root = &config.data_root;
        std::fs::create_dir_all(data_root).doing(format!("create {}", data_root.display()))?;
        check_store_is_present(data_root)?;
        let (store, mut loaded) = Records::open(&data_root.join(STORE))?;
        let store = Arc::new(store);
        let tmp = data_root.join("tmp");
        remove_dir(&tmp);
        let exec_root = &config.exec_root;
        // Other users may pass through the exec root, which may have the API's socket.
        for (dir, mode) in [
            (data_root.join("containers"), 0o710),
            (tmp.clone(), 0o700),
            (exec_root.join("containers"), 0o700),
            (exec_root.join("mounts"), 0o700),
            (exec_root.join("runtime"), 0o700),
        ] {
            disk::create_dirs(&dir, mode).doing(format!("create {}", dir.display()))?;
            set_mode(&dir, mode)?;
        }
        // Stacks bind it, also on a host without volumes. On a full disk, the first volume creates it.
        let _ = disk::create_dirs(&data_root.join("volumes"), 0o701);
        if let Err(error) = tool_files::link(data_root) {
            tracing::warn!(%error, "cannot create the links by which cAdvisor finds containers");
        }
        sources::sweep(exec_root);
        let images = Images::open(data_root, store.clone(), loaded.images, loaded.references)?;
        let transfers = config.transfers;
        let downloads = Downloads::open(
            data_root.join("downloads"),
            transfers.downloads,
            transfers.download_attempts,
        )?;
        let plugin_logs = PluginLogs::new(plugins.clients.clone());
        let volumes = Arc::new(Volumes::new(
            data_root,
            events.clone(),
            plugins.clients.clone(),
        ));
        let mut in_use = Vec::new();
        for (_, record) in &mut loaded.containers {
            volumes.relocate(&mut record.mounts);
            if record.state.running {
                in_use.extend(record.mounts.iter().cloned());
            }
        }
        volumes.remember_running(in_use);
        let engine = Self {
            inner: Arc::new(Inner {
                runtimes: plugins.runtimes.clone(),
                plugins,
                uploads: Semaphore::new(transfers.uploads.clamp(1, Semaphore::MAX_PERMITS)),
                config,
                networks,
                events,
                metrics: Metrics::default(),
                store,
                images,
                downloads,
                volumes,
                tmp,
                containers: Containers::default(),
                logs: Watches::default(),
                plugin_logs,
                execs: Execs::default(),
                closing: watch::Sender::new(false),
                host_stopping: Default::default(),
            }),
        };
        let running = loaded
            .containers
            .iter()
            .filter(|(_, record)| record.state.running);
        let running = Vec::from_iter(
            running.map(|(id, record)| (record.host_config.clone(), engine.inner.bundle(id))),
        );
        let defaults = engine.inner.config.defaults.clone();
        tokio::task::spawn_blocking(move || apparmor::update_default(&running, &defaults));
        let restart = engine.recover(loaded.containers).await?;
        engine
            .inner
            .volumes
            .is_recovering
            .store(false, Ordering::Relaxed);
        engine.sweep_layers().await?;
        engine.start_at_boot(restart);
        Ok(engine)
    }

    /// Leaves every container running.
    pub async fn shutdown(&self) {
        self.inner.closing.send_replace(true);
        if let Err(error) = self.inner.store.close().await {
            tracing::error!(%error, "failed to close the engine's database");
        }
        let containers = self.inner.containers.all();
        if containers.iter().all(|c| c.process().is_none()) {
            cgroup::remove_parent(&self.inner.config.cgroup_parent, None);
            conmon::unmount_spares(&self.inner.config.exec_root);
        }
    }
}

/// Refuses a data folder that has containers or images but no store. They would all be removed, as no record names them.
pub(crate) fn check_store_is_present(data_root: &Path) -> Result<()> {
    let store = data_root.join(STORE);
    let is_empty = store.metadata().map_or(true, |file| file.len() == 0);
    let [containers, layers] = ["containers", "layers"].map(|name| data_root.join(name));
    let has_objects = |dir: &Path| {
        // A folder that cannot be read may have some.
        disk::entries(dir).is_err() || !ids_in(dir).is_empty()
    };
    if is_empty && (has_objects(&containers) || has_objects(&layers)) {
        return Err(Error::system(format!(
            "{} is missing or empty: restore it from a backup, or move {} and {} away to start without containers and images",
            store.display(),
            containers.display(),
            layers.display()
        )));
    }
    Ok(())
}
