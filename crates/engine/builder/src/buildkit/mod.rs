//! Builds with BuildKit. `buildkitd` is started when a client needs it, and stopped when none has for a while.
//!
//! The crate `buildkit` speaks its protocol.

mod images;
mod process;
mod request;
mod settings;

use std::sync::Arc;
use std::time::Duration;

use buildkit::Daemon;
use engine_types::Result;

pub use self::request::BuildkitOptions;
use crate::engine::Engine;
use crate::error::Doing;
use crate::state::builder::Buildkitd;

/// Seconds without a client after which `buildkitd` is stopped. It starts again within a second.
const IDLE_SECONDS: u32 = 20;

impl Engine {
    /// Starts `buildkitd` unless it runs. It keeps running while the result is held.
    pub async fn buildkit(&self) -> Result<Arc<Daemon>> {
        let engine = self.clone();
        // A task, so that a client that gives up does not interrupt the pull of BuildKit's image.
        let start = tokio::spawn(async move {
            let mut slot = engine.inner.buildkit.lock().await;
            if let Some(ended) = slot.take_if(Buildkitd::has_ended) {
                ended.stop(&engine).await;
            }
            if let Some(process) = &*slot {
                return Ok(process.daemon.clone());
            }
            let daemon = slot.insert(Buildkitd::start(&engine).await?).daemon.clone();
            tokio::spawn(
                engine
                    .clone()
                    .stop_buildkit_when_idle(Arc::downgrade(&daemon)),
            );
            Ok(daemon)
        });
        start.await.doing("start BuildKit")?
    }

    async fn stop_buildkit_when_idle(self, daemon: std::sync::Weak<Daemon>) {
        let mut idle = 0;
        while daemon.strong_count() > 0 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            idle = if daemon.strong_count() == 1 {
                idle + 1
            } else {
                0
            };
            if idle >= IDLE_SECONDS {
                Buildkitd::stop_if_idle(&mut *self.inner.buildkit.lock().await, &self).await;
            }
        }
    }
}
