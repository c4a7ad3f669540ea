//! The store of BuildKit, with the layers of former builds and their base images.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use disk::Survives;
use engine::Config;
use engine::toolkit::{Doing, blocking, files};
use engine_types::Result;
use serde_json::{Value, json};

#[derive(Clone)]
pub(crate) struct Cache {
    name: &'static str,
    description: &'static str,
    /// `<data-root>/<name>`
    pub store: PathBuf,
    /// `<exec-root>/<name>`, for the files that the store needs until the next reboot.
    pub state: PathBuf,
    /// Names the boot in which the store was changed, until that is on the disk. BuildKit does not sync its layers.
    unsynced: PathBuf,
}

impl Cache {
    pub fn new(config: &Config, name: &'static str, description: &'static str) -> Self {
        Self {
            name,
            description,
            store: config.data_root.join(name),
            state: config.exec_root.join(name),
            unsynced: config.data_root.join(format!("{name}.unsynced")),
        }
    }

    /// Call this before a builder uses the store. It removes a store that a power cut may have damaged.
    pub async fn open(&self) -> Result<()> {
        static OPENING: Mutex<()> = Mutex::new(());
        let cache = self.clone();
        blocking(move || {
            let _opening = OPENING.lock();
            let what = format!("prepare {}", cache.description);
            let boot = disk::boot_id().doing(&what)?;
            match std::fs::read_to_string(&cache.unsynced) {
                Ok(changed_in) if changed_in == boot => return Ok(()),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                earlier => {
                    earlier.doing(&what)?;
                    tracing::info!(
                        "removing {}, which a power cut may have damaged",
                        cache.description
                    );
                    disk::remove_dir_all(&cache.store).doing(&what)?;
                }
            }
            disk::replace_file(&cache.unsynced, boot.as_bytes(), 0o600, Survives::PowerCut)
                .doing(what)
        })
        .await
    }

    /// Syncs the store, so that it is trusted after the next boot. No builder may use it meanwhile.
    pub async fn close(&self) {
        let cache = self.clone();
        let close = move || {
            if std::fs::read_to_string(&cache.unsynced).ok() != Some(disk::boot_id()?) {
                return Ok(());
            }
            if cache.store.exists() {
                disk::sync_file_system(&cache.store)?;
            }
            disk::remove_file(&cache.unsynced, Survives::Crash)
        };
        if let Err(error) = blocking(move || close().doing("sync a build cache")).await {
            tracing::warn!(%error, "the next boot will remove {}", self.description);
        }
    }

    /// Removes the whole cache if it has more than `keep` bytes and was last used before `until`.
    /// Returns the bytes freed. No build may use the cache meanwhile.
    pub async fn prune(&self, until: Option<i64>, keep: u64) -> Result<u64> {
        let cache = self.clone();
        blocking(move || {
            if until.is_some_and(|limit| last_use(&cache.store).as_second() >= limit) {
                return Ok(0);
            }
            let size = files::size(&cache.store);
            if size <= keep {
                return Ok(0);
            }
            files::remove_dir(&cache.state);
            files::remove_dir(&cache.store);
            Ok(size)
        })
        .await
    }

    /// Returns the record for `docker system df`, if the cache exists.
    pub async fn usage(&self) -> Option<Value> {
        if !self.store.exists() {
            return None;
        }
        let used = last_use(&self.store).to_string();
        let size = files::measure(self.store.clone()).await;
        Some(json!({
            "ID": self.name, "Type": "regular", "Description": self.description,
            "InUse": false, "Shared": false, "Size": size,
            "CreatedAt": used, "LastUsedAt": used, "UsageCount": 0,
        }))
    }
}

/// Returns when a cache, or a file directly in it, was last changed.
fn last_use(store: &Path) -> jiff::Timestamp {
    let entries = std::fs::read_dir(store).into_iter().flatten().flatten();
    let times = entries
        .map(|entry| entry.metadata())
        .chain([store.metadata()]);
    let times = times.filter_map(|file| file.ok()?.modified().ok()?.try_into().ok());
    times.max().unwrap_or_default()
}
