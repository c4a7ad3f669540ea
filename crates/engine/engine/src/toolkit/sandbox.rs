//! A network namespace and a cgroup like a container's, for processes that the engine does not run.

use std::path::{Path, PathBuf};

use engine_types::container::HostConfig;
use engine_types::{Result, id};

use crate::engine::Engine;
use crate::error::{Doing, blocking};
use crate::files::directory::remove_dir;
use crate::model::record::Record;
use crate::runtime::cgroup;
use crate::state::container::Container;

/// The caller must [`remove`](Self::remove) a sandbox. If the daemon is killed first, its next
/// start removes the sandbox like the remains of a container without a record.
pub struct Sandbox {
    engine: Engine,
    id: String,
    netns: Option<PathBuf>,
    cgroup: String,
}

impl Sandbox {
    /// Creates a sandbox in the network of `host.network_mode`. Its name starts with `prefix`.
    pub async fn create(engine: &Engine, prefix: &str, host: &HostConfig) -> Result<Self> {
        engine.check_data_root()?;
        let inner = &engine.inner;
        let mut record = Record {
            host_config: host.clone(),
            ..Record::default()
        };
        if matches!(host.network_mode.as_str(), "" | "default") {
            inner
                .networks
                .default_network()
                .clone_into(&mut record.host_config.network_mode);
        }
        record.networks = engine.connections(&record, Default::default()).await?;
        let id = id::random()?;
        record.name = format!("{prefix}{}", id::short(&id));
        id::short(&id).clone_into(&mut record.config.hostname);
        let mut sandbox = Self {
            engine: engine.clone(),
            cgroup: cgroup::path(host, &inner.config.cgroup_parent, &id),
            id: id.clone(),
            netns: None,
        };
        let container = Container::new(id, record);
        let created = async {
            for dir in [inner.data_dir(&container.id), inner.bundle(&container.id)] {
                std::fs::create_dir(&dir).doing(format!("create {}", dir.display()))?;
            }
            inner.resolve_network_mode(&container)?;
            inner.create_sandbox(&container).await
        };
        match created.await {
            Ok(info) => sandbox.netns = info.netns,
            Err(error) => {
                sandbox.remove().await;
                return Err(error);
            }
        }
        Ok(sandbox)
    }

    /// The path of the network namespace, or `None` for the host's network.
    pub fn netns(&self) -> Option<&Path> {
        self.netns.as_deref()
    }

    /// The parent of the processes' cgroups.
    pub fn cgroup(&self) -> &str {
        &self.cgroup
    }

    /// The sandbox's `hosts` or `resolv.conf`.
    pub fn file(&self, name: &str) -> Option<PathBuf> {
        let file = self.engine.inner.data_dir(&self.id).join(name);
        file.exists().then_some(file)
    }

    /// Removes the sandbox, and kills the processes in its cgroup.
    pub async fn remove(self) {
        let inner = self.engine.inner.clone();
        inner.remove_sandbox(&self.id).await;
        let removed = blocking(move || {
            cgroup::clear(&self.cgroup);
            remove_dir(&inner.data_dir(&self.id));
            remove_dir(&inner.bundle(&self.id));
            Ok(())
        });
        if let Err(error) = removed.await {
            tracing::warn!(%error, "failed to remove a sandbox completely");
        }
    }
}
