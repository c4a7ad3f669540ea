//! The build caches: the stores of buildah and of BuildKit, with the layers of former builds and the images that they started
//! from.

use std::path::{Path, PathBuf};

use engine_types::{Filters, Result};
use serde_json::{Value, json};

use super::buildah::Buildah;
use crate::engine::Engine;
use crate::error::blocking;
use crate::files::directory::remove_dir;
use crate::files::tree;
use crate::filter::until;
use crate::state::builder::Buildkitd;

/// buildah's cache is removed as a whole after the build that made it larger than this many bytes. BuildKit limits its own.
const LIMIT: u64 = 20 << 30;
const CLASSIC: &str = "build";

impl Engine {
    /// `POST /build/prune`: removes each cache that has more than `keep` bytes, unless it is in use. Returns their size.
    pub async fn build_prune(&self, filters: &Filters, keep: u64) -> Result<u64> {
        filters.validate(&["until", "label", "label!"])?;
        let until = until(filters)?;
        // `docker system prune` sends its filters here, too. The cache has no labels.
        if !filters.get("label").is_empty() {
            return Ok(0);
        }
        let mut freed = self.prune_classic_cache(until, keep).await?;
        if let Ok(mut buildkit) = self.inner.buildkit.try_lock() {
            Buildkitd::stop_if_idle(&mut buildkit, self).await;
            if buildkit.is_none() {
                freed += self.remove_cache(Buildkitd::FOLDER, until, keep).await?;
            }
        }
        Ok(freed)
    }

    async fn prune_classic_cache(&self, until: Option<i64>, keep: u64) -> Result<u64> {
        let Ok(_builds) = self.inner.builds.try_write() else {
            return Ok(0);
        };
        self.remove_cache(CLASSIC, until, keep).await
    }

    async fn remove_cache(&self, folder: &str, until: Option<i64>, keep: u64) -> Result<u64> {
        let config = &self.inner.config;
        let [store, state] = [&config.data_root, &config.exec_root].map(|dir| dir.join(folder));
        blocking(move || {
            if until.is_some_and(|limit| last_use(&store).as_second() >= limit) {
                return Ok(0);
            }
            let size = tree::size(&store);
            if size <= keep {
                return Ok(0);
            }
            remove_dir(&state);
            remove_dir(&store);
            Ok(size)
        })
        .await
    }

    /// The caches for `docker system df`, each as one record.
    pub(crate) async fn build_cache_usage(&self) -> Vec<Value> {
        let mut records = Vec::new();
        for (folder, description) in [
            (CLASSIC, "the classic builder's cache"),
            (Buildkitd::FOLDER, "BuildKit's cache"),
        ] {
            let store: PathBuf = self.inner.config.data_root.join(folder);
            if store.exists() {
                let used = last_use(&store).to_string();
                records.push(json!({
                    "ID": folder, "Type": "regular", "Description": description, "InUse": false, "Shared": false,
                    "Size": tree::measure(store).await, "CreatedAt": used, "LastUsedAt": used, "UsageCount": 0,
                }));
            }
        }
        records
    }

    /// Removes what a killed build has left in the cache, unless another build runs, and the whole cache if it is too large.
    pub(crate) async fn tidy_build_cache(&self, killed: bool) {
        let Ok(buildah) = Buildah::find(&self.inner.config) else {
            return;
        };
        if !buildah.store.exists() {
            return;
        }
        if killed && let Ok(_builds) = self.inner.builds.try_write() {
            let removed = buildah.run(&self.inner.tmp, &["rm", "--all"]).await;
            if let Err(error) = removed {
                tracing::warn!(%error, "failed to clean up after a killed build");
            }
        }
        let size = blocking(move || Ok(tree::size(&buildah.store))).await;
        if size.is_ok_and(|size| size > LIMIT)
            && let Err(error) = self.prune_classic_cache(None, 0).await
        {
            tracing::warn!(%error, "failed to remove the build cache");
        }
    }
}

/// When a cache, or a file directly in it, was last changed.
fn last_use(store: &Path) -> jiff::Timestamp {
    let entries = std::fs::read_dir(store).into_iter().flatten().flatten();
    let times = entries
        .map(|entry| entry.metadata())
        .chain([store.metadata()]);
    let times = times.filter_map(|file| file.ok()?.modified().ok()?.try_into().ok());
    times.max().unwrap_or_default()
}
