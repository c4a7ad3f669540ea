//! The build cache: buildah's store, with the layers of former builds and the images that they started from.

use std::time::Duration;

use engine_types::{Filters, Result};

use super::buildah::Buildah;
use crate::engine::Engine;
use crate::error::blocking;
use crate::files::directory::remove_dir;
use crate::files::tree;
use crate::filter::until;

/// The cache is removed as a whole after the build that made it larger than this many bytes.
const LIMIT: u64 = 20 << 30;

impl Engine {
    /// `docker builder prune`: removes the cache if it has more than `keep` bytes, unless a build is running. Returns its size.
    pub async fn build_prune(&self, filters: &Filters, keep: u64) -> Result<u64> {
        filters.validate(&["until", "label", "label!"])?;
        let until = until(filters)?;
        // `docker system prune` sends its filters here, too. The cache has no labels.
        if !filters.get("label").is_empty() {
            return Ok(0);
        }
        let Ok(_builds) = self.inner.builds.try_write() else {
            return Ok(0);
        };
        let config = &self.inner.config;
        let [store, state] = [&config.data_root, &config.exec_root].map(|dir| dir.join("build"));
        blocking(move || {
            let used = store.metadata().and_then(|store| store.modified()).ok();
            let age = used.and_then(|used| used.duration_since(std::time::UNIX_EPOCH).ok());
            let used = age.map_or(0, |age: Duration| age.as_secs());
            if until.is_some_and(|limit| i64::try_from(used).is_ok_and(|used| used >= limit)) {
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
            && let Err(error) = self.build_prune(&Filters::default(), 0).await
        {
            tracing::warn!(%error, "failed to remove the build cache");
        }
    }
}
