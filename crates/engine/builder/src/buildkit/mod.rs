//! Starts `buildkitd` when a client needs it, and stops it when no client has for a while.
//!
//! The crate `buildkit` speaks its protocol.

mod images;
mod process;
mod request;
mod settings;

use std::sync::{Arc, Weak};
use std::time::Duration;

use buildkit::Daemon;
use engine::Engine;
use engine::toolkit::Doing;
use engine_types::Result;
use tokio::sync::Mutex;

use self::process::Buildkitd;
pub(crate) use self::request::request;
use crate::cache::Cache;

/// Seconds without a client after which `buildkitd` is stopped. It starts again within a second.
const IDLE_SECONDS: u32 = 20;

pub(crate) struct Supervisor {
    engine: Engine,
    pub cache: Cache,
    /// Locked while the process starts or stops, and while its cache is removed.
    process: Mutex<Option<Buildkitd>>,
}

impl Supervisor {
    pub fn new(engine: &Engine) -> Self {
        Self {
            engine: engine.clone(),
            cache: Cache::new(&engine.config(), "buildkitd", "BuildKit's cache"),
            process: Mutex::default(),
        }
    }

    /// Starts `buildkitd` unless it runs. It keeps running while the result is held.
    pub async fn daemon(self: Arc<Self>) -> Result<Arc<Daemon>> {
        // A client that gives up must not interrupt the pull of BuildKit's image.
        let task = boxed::spawn(self.find_or_start());
        task.await.doing("start BuildKit")?
    }

    async fn find_or_start(self: Arc<Self>) -> Result<Arc<Daemon>> {
        let mut slot = self.process.lock().await;
        if let Some(ended) = slot.take_if(Buildkitd::has_ended) {
            ended.stop().await;
        }
        if let Some(process) = &*slot {
            return Ok(process.daemon.clone());
        }
        self.cache.open().await?;
        let process = Buildkitd::start(&self.engine, &self.cache).await?;
        let daemon = process.daemon.clone();
        *slot = Some(process);
        boxed::spawn(self.clone().stop_when_idle(Arc::downgrade(&daemon)));
        Ok(daemon)
    }

    /// The process holds one reference to `daemon`, and each client holds another.
    async fn stop_when_idle(self: Arc<Self>, daemon: Weak<Daemon>) {
        let mut idle_seconds = 0;
        while daemon.strong_count() > 0 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if daemon.strong_count() == 1 {
                idle_seconds += 1;
            } else {
                idle_seconds = 0;
            }
            if idle_seconds >= IDLE_SECONDS {
                self.stop_if_idle(&mut *self.process.lock().await).await;
            }
        }
    }

    /// Stops `buildkitd` and prunes its cache, unless it has a client.
    pub async fn prune(&self, until: Option<i64>, keep: u64) -> Result<u64> {
        let Ok(mut slot) = self.process.try_lock() else {
            return Ok(0);
        };
        self.stop_if_idle(&mut slot).await;
        if slot.is_some() {
            return Ok(0);
        }
        self.cache.prune(until, keep).await
    }

    /// Stops `buildkitd`. If the process is just starting, the next daemon cleans up after it.
    pub async fn shutdown(&self) {
        if let Ok(mut slot) = self.process.try_lock()
            && let Some(process) = slot.take()
        {
            process.stop().await;
            self.cache.close().await;
        }
    }

    async fn stop_if_idle(&self, slot: &mut Option<Buildkitd>) {
        if let Some(idle) = slot.take_if(|process| Arc::strong_count(&process.daemon) == 1) {
            idle.stop().await;
            self.cache.close().await;
        }
    }
}
