//! `docker rm` and `docker container prune`.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use disk::Survives;
use engine_types::{Error, Filters, Result};
use retry::Backoff;

use crate::engine::{Engine, Inner};
use crate::error::blocking;
use crate::files::directory::{has_entries, remove_dir};
use crate::metrics::Action;
use crate::model::mount::ContainerMount;
use crate::runtime::signal;
use crate::state::container::Container;

/// This file marks a container's folder before its record is deleted. Without it, the folder may belong to a record that was lost.
const REMOVED: &str = "removed";
const FAILED_REMOVAL: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
const REMOVAL_ATTEMPTS: usize = 60;

/// Whether a folder without a record may be deleted: it is marked, or its container has written no file.
pub(super) fn is_disposable(dir: &Path) -> bool {
    dir.join(REMOVED).exists() || !has_entries(&dir.join("upper"))
}

/// Removes a container's folder. It stays [disposable](is_disposable) if that is interrupted.
pub(super) fn remove_folder(dir: &Path) {
    remove_dir(&dir.join("upper"));
    remove_dir(dir);
}

impl Inner {
    /// Removes the folder and the anonymous volumes of a container without a record. Returns whether the folder is gone.
    async fn remove_files(self: &Arc<Self>, id: &str, mounts: Vec<ContainerMount>) -> bool {
        let (inner, id) = (self.clone(), id.to_owned());
        let is_gone = blocking(move || {
            // They were out of reach if the container has ended while the data root was covered.
            inner.unmount_leftovers(&id);
            let dir = inner.data_dir(&id);
            remove_folder(&dir);
            Ok(!dir.exists() && disk::check_root(&dir).is_ok())
        });
        let is_gone = is_gone.await == Ok(true);
        self.remove_anonymous_volumes(&mounts).await;
        is_gone
    }

    /// Waits for a disk that has failed in the middle of a removal.
    async fn remove_files_later(self: Arc<Self>, id: String, mut mounts: Vec<ContainerMount>) {
        let mut backoff = FAILED_REMOVAL;
        for _ in 0..REMOVAL_ATTEMPTS {
            tokio::select! {
                () = self.closed() => return,
                () = tokio::time::sleep(backoff.pause()) => {}
            }
            mounts.retain(|mount| mount.anonymous && Path::new(&mount.point.source).exists());
            if self.remove_files(&id, mounts.clone()).await {
                return;
            }
        }
    }
}

/// Marks the containers that a running build needs, and that nobody wants once it has ended.
pub const STEP_LABEL: &str = "org.pontoon.build-step";

impl Engine {
    pub async fn remove(&self, id: &str, force: bool, volumes: bool) -> Result<()> {
        let container = self.inner.containers.find(id)?;
        let already_removing =
            container.change(|record| std::mem::replace(&mut record.state.removing, true));
        if already_removing {
            return Err(Error::conflict(format!(
                "removal of container {id} is already in progress"
            )));
        }
        let removed = self.remove_marked(&container, force, volumes).await;
        removed.map_err(|error| {
            container.change(|record| record.state.removing = false);
            error.context(format!("cannot remove container {id:?}"))
        })
    }

    /// Removes a container that is marked as being removed.
    async fn remove_marked(
        &self,
        container: &Arc<Container>,
        force: bool,
        volumes: bool,
    ) -> Result<()> {
        // A start under way may get the lock first. Then the container is running, and is killed like any other.
        let _lock = loop {
            let lifecycle = container.lock_lifecycle().await?;
            if container.process().is_none() && !container.with(|r| r.state.restarting) {
                break lifecycle;
            }
            drop(lifecycle);
            if !force {
                return Err(in_use(container));
            }
            self.send_stop_signal(container, signal::KILL).await?;
            self.wait_until_killed(container).await?;
        };
        let begin = Instant::now();
        let inner = &self.inner;
        // A lack of memory may have interrupted this at the container's exit.
        if inner.bundle(&container.id).exists() {
            inner.tear_down(container).await;
        }
        let host = container.with(|record| record.host_config.clone());
        inner.remove_leftovers(&container.id, &host).await;
        let marked = inner.data_dir(&container.id);
        blocking(move || {
            if !is_disposable(&marked) {
                // A removal has to work on a full disk. Only a crash would then leave the folder.
                let _ = disk::replace_file(&marked.join(REMOVED), b"", 0o600, Survives::PowerCut);
            }
            Ok(())
        })
        .await?;
        inner.delete_record(container).await?;
        inner.containers.forget(container);
        container.waiting_clients.lock().clear();
        inner.execs.forget_all(&container.id);
        let mounts = container.with(|record| record.mounts.clone());
        let auto = container.with(|record| record.host_config.auto_remove);
        let mounts = if volumes || auto { mounts } else { Vec::new() };
        if !inner.remove_files(&container.id, mounts.clone()).await {
            boxed::spawn(
                inner
                    .clone()
                    .remove_files_later(container.id.clone(), mounts),
            );
        }
        inner.event(container, "destroy", &[]);
        inner.metrics.record(Action::Container("delete"), begin);
        container.phase.send_modify(|phase| phase.removed = true);
        let image = container.with(|record| record.image_id.clone());
        if inner.images.find(&image).is_err() {
            // The image was removed by force. This container may have been the last user of its layers.
            self.sweep_layers().await?;
        }
        Ok(())
    }

    pub async fn prune(&self, filters: &Filters) -> Result<(Vec<String>, u64)> {
        filters.validate(&["label", "label!", "until"])?;
        self.check_data_root()?;
        let until = filters.until(jiff::tz::TimeZone::system)?;
        let (mut removed, mut freed) = (Vec::new(), 0);
        for container in self.inner.containers.all() {
            let record = container.record();
            let labels = record.config.labels.clone().unwrap_or_default();
            let wanted = !record.state.running
                && !container.awaits_restart()
                && !labels.contains_key(STEP_LABEL)
                && until.is_none_or(|limit| record.created.timestamp() < limit)
                && filters.selects_labels(&labels);
            if !wanted {
                continue;
            }
            let size = self.inner.writable_size(&container.id).await;
            // This fails if it was started just now. Then it stays.
            if self.remove(&container.id, false, false).await.is_ok() {
                removed.push(container.id.clone());
                freed = size.saturating_add(freed);
            }
        }
        Ok((removed, freed))
    }
}

fn in_use(container: &Container) -> Error {
    let state = container.with(|record| record.state.clone());
    Error::conflict(if state.paused {
        "container is paused and must be unpaused first".to_owned()
    } else {
        let status = if state.restarting {
            "restarting"
        } else {
            "running"
        };
        format!("container is {status}: stop the container before removing or force remove")
    })
}
