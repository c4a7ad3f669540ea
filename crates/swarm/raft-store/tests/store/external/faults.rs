//! A store whose answers get lost, or whose requests arrive late.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use kv::{Entry, Error, Expected, Lease, Memory, Result, Store, Watch};
use tokio::sync::watch;

#[derive(Clone)]
pub struct Faulty {
    pub store: Memory,
    /// Every n-th write gets no answer: half of these have happened all the same. 0: none.
    pub lost: Arc<AtomicU64>,
    writes: Arc<AtomicU64>,
    /// Writes to the log wait while this is set.
    pub paused: watch::Sender<bool>,
}

impl Faulty {
    pub fn new(store: Memory) -> Self {
        Self {
            store,
            lost: Arc::default(),
            writes: Arc::default(),
            paused: watch::Sender::new(false),
        }
    }
}

#[async_trait]
impl Store for Faulty {
    async fn get(&self, key: &str) -> Result<Option<Entry>> {
        self.store.get(key).await
    }

    async fn list(&self, directory: &str) -> Result<Vec<Entry>> {
        self.store.list(directory).await
    }

    async fn put(
        &self,
        key: &str,
        value: &[u8],
        expected: Expected,
        lease: Option<&Lease>,
    ) -> Result<u64> {
        if key.contains("/log/") {
            let mut paused = self.paused.subscribe();
            let _ = paused.wait_for(|paused| !paused).await;
        }
        let number = self.writes.fetch_add(1, Ordering::Relaxed);
        let lost = self.lost.load(Ordering::Relaxed);
        let no_answer = || Err(Error::Unavailable("no answer".into()));
        if lost == 0 || !number.is_multiple_of(lost) {
            return self.store.put(key, value, expected, lease).await;
        }
        if (number / lost).is_multiple_of(2) {
            self.store.put(key, value, expected, lease).await?;
        }
        no_answer()
    }

    async fn delete(&self, key: &str, expected: Expected) -> Result<()> {
        self.store.delete(key, expected).await
    }

    async fn lease(&self, ttl: Duration) -> Result<Lease> {
        self.store.lease(ttl).await
    }

    async fn remaining(&self, entry: &Entry) -> Result<Option<Duration>> {
        self.store.remaining(entry).await
    }

    fn watch(&self, directory: &str) -> Watch {
        self.store.watch(directory)
    }
}
