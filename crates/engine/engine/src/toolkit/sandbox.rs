//! The network of a build's `RUN` steps: a sandbox like that of a container.

use std::path::PathBuf;

use engine_types::container::HostConfig;
use engine_types::{Result, id};

use crate::engine::Engine;
use crate::error::{Doing, blocking};
use crate::files::directory::remove_dir;
use crate::model::record::Record;
use crate::runtime::cgroup;
use crate::state::builder::Sandbox;
use crate::state::container::Container;

impl Sandbox {
    /// Creates a sandbox in the network of `host.network_mode`. What a killed daemon leaves of it, the next start removes like the
    /// remains of a container without a record.
    pub async fn create(engine: &Engine, host: &HostConfig) -> Result<Self> {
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
        record.name = format!("build-{}", id::short(&id));
        id::short(&id).clone_into(&mut record.config.hostname);
        let mut sandbox = Self {
            dir: inner.data_dir(&id),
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
                sandbox.remove(engine).await;
                return Err(error);
            }
        }
        Ok(sandbox)
    }

    /// Options that make buildah run its commands here.
    pub fn options(&self) -> Vec<String> {
        let mut options = vec![format!("--cgroup-parent={}", self.cgroup)];
        options.push(match &self.netns {
            Some(netns) => format!("--network=ns:{}", netns.display()),
            None => "--network=host".to_owned(),
        });
        // The sandbox's own files, in place of those that buildah would write.
        for (name, without) in [("hosts", "--no-hosts"), ("resolv.conf", "--dns=none")] {
            if let Some(file) = self.file(name) {
                options.push(without.to_owned());
                options.push(format!("--volume={}:/etc/{name}:ro", file.display()));
            }
        }
        options
    }

    /// The sandbox's `hosts` or `resolv.conf`.
    pub fn file(&self, name: &str) -> Option<PathBuf> {
        Some(self.dir.join(name)).filter(|file| file.exists())
    }

    pub async fn remove(self, engine: &Engine) {
        let inner = engine.inner.clone();
        inner.remove_sandbox(&self.id).await;
        let removed = blocking(move || {
            cgroup::clear(&self.cgroup);
            remove_dir(&self.dir);
            remove_dir(&inner.bundle(&self.id));
            Ok(())
        });
        if let Err(error) = removed.await {
            tracing::warn!(%error, "failed to remove a build's sandbox completely");
        }
    }
}
