//! Passes each request to the classic builder, to BuildKit, or to both.

use std::sync::Arc;

use buildkit::Daemon;
use engine::toolkit::{files, progress};
use engine::{Chunks, Engine, Progress};
use engine_types::{Error, Filters, Result};
use image_name::Reference;
use serde_json::Value;

use crate::buildkit::{Supervisor, request};
use crate::classic::{self, stream};
use crate::options::{BuildOptions, BuildkitOptions, PruneLimits};

/// A handle on both builders. Clones share them.
#[derive(Clone)]
pub struct Builder {
    engine: Engine,
    buildkit: Arc<Supervisor>,
}

impl Builder {
    /// Starts to remove, in the background, what the last daemon's builds have left.
    pub fn start(engine: &Engine) -> Self {
        classic::remove_abandoned_steps(engine);
        // Up to release 0.6.0, the classic builder had a store of its own.
        let former = engine.config().data_root.join("build");
        tokio::task::spawn_blocking(move || files::remove_dir(&former));
        Self {
            engine: engine.clone(),
            buildkit: Arc::new(Supervisor::new(engine)),
        }
    }

    /// Stops `buildkitd`. Call this before the engine shuts down and removes its parent cgroup.
    pub async fn shutdown(&self) {
        self.buildkit.shutdown().await;
    }

    /// Builds an image with the classic builder. `context` is a tar. Dropping the returned messages
    /// cancels the build.
    pub fn build(&self, context: Chunks, options: BuildOptions) -> Result<Progress> {
        classic::build(&self.engine, context, options)
    }

    /// Builds with BuildKit. If BuildKit is unavailable, the classic builder takes the requests
    /// that it can serve.
    pub async fn build_with_buildkit(
        &self,
        context: Chunks,
        options: BuildOptions,
        more: BuildkitOptions,
    ) -> Result<Progress> {
        if more.remote == "upload-request" {
            return Err(Error::not_implemented(
                "a context in a second request is not supported: build from a directory, or use buildx",
            ));
        }
        for tag in &options.tags {
            Reference::parse(tag)?;
        }
        let needs_buildkit = !more.remote.is_empty() || !more.outputs.is_empty();
        match self.buildkit().await {
            Ok(daemon) => {
                let request = request(context, options, more, &self.engine.host_gateway())?;
                Ok(progress(async move |send| request.run(daemon, &send).await))
            }
            Err(error) if needs_buildkit => Err(error),
            Err(error) => {
                tracing::info!(%error, "using the classic builder in place of BuildKit");
                Ok(with_fallback_notice(self.build(context, options)?))
            }
        }
    }

    /// Starts `buildkitd` unless it runs. It keeps running while the result is held.
    pub async fn buildkit(&self) -> Result<Arc<Daemon>> {
        self.buildkit.clone().daemon().await
    }

    /// Removes BuildKit's cache if it is not in use and beyond the limits. Returns the bytes freed.
    pub async fn prune(&self, filters: &Filters, limits: PruneLimits) -> Result<u64> {
        filters.validate(&["until", "label", "label!"])?;
        self.engine.check_data_root()?;
        let until = filters
            .until(jiff::tz::TimeZone::system)?
            .map(|time| time.as_second());
        // `docker system prune` sends its filters here, too. The cache has no labels.
        if !filters.get("label").is_empty() || !self.needs_pruning(limits).await? {
            return Ok(0);
        }
        self.buildkit.prune(until, limits.reserved_space).await
    }

    async fn needs_pruning(&self, limits: PruneLimits) -> Result<bool> {
        if limits.max_used_space == 0 && limits.min_free_space == 0 {
            return Ok(true);
        }
        let used = files::measure(self.buildkit.cache.store.clone()).await;
        let is_too_large = limits.max_used_space > 0 && used > limits.max_used_space;
        let free = files::free_space(&self.engine.config().data_root)?;
        Ok(is_too_large || free < limits.min_free_space)
    }

    /// Returns a record for BuildKit's cache, for `docker system df`.
    pub async fn disk_usage(&self) -> Vec<Value> {
        Vec::from_iter(self.buildkit.cache.usage().await)
    }
}

/// Tells the client that it gets the classic builder, and then passes on the build's messages.
fn with_fallback_notice(mut messages: Progress) -> Progress {
    progress(async move |send| {
        let notice = stream("BuildKit is not available: using the classic builder\n");
        let mut next = Some(Ok(notice));
        while let Some(message) = next {
            let _ = send.send(message).await;
            next = tokio::select! {
                message = messages.recv() => message,
                () = send.closed() => None,
            };
        }
        Ok(())
    })
}
