use std::time::Duration;

use async_trait::async_trait;

use crate::{Entry, Expected, Lease, Result, Watch};

/// A key-value store. Requests to a store that is down fail within seconds, and at once if its hosts refuse connections.
#[async_trait]
pub trait Store: Send + Sync + 'static {
    async fn get(&self, key: &str) -> Result<Option<Entry>>;

    /// All keys below a directory, at any depth, in order; with `""`, all keys.
    async fn list(&self, directory: &str) -> Result<Vec<Entry>>;

    /// Writes a key and returns its new version. The key then belongs to this lease, or (`None`) stays until it is deleted,
    /// whatever was before.
    async fn put(
        &self,
        key: &str,
        value: &[u8],
        expected: Expected,
        lease: Option<&Lease>,
    ) -> Result<u64>;

    /// Deletes a key. Does nothing if there is none, unless a version is expected.
    async fn delete(&self, key: &str, expected: Expected) -> Result<()>;

    /// Begins a lease. The store may round the time up, and removes keys some seconds late.
    async fn lease(&self, ttl: Duration) -> Result<Lease>;

    /// How long an entry will stay if nobody renews its lease. `None`: for ever, or the store does not tell (only etcd does).
    async fn remaining(&self, entry: &Entry) -> Result<Option<Duration>>;

    /// Follows all keys below a directory.
    fn watch(&self, directory: &str) -> Watch;
}
