use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::{Error, Result};

/// How long, and how often, revoking a lease is tried while the store cannot be reached.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(10);
const REVOKE_RETRY: Duration = Duration::from_millis(200);

/// Requests that keep a lease alive.
#[async_trait]
pub(crate) trait Renew: Send + Sync + 'static {
    async fn renew(&self, lease: &str) -> Result<()>;
    async fn revoke(&self, lease: &str) -> Result<()>;
}

/// Keeps keys in the store for as long as it exists. Dropping it removes them at once; if the process dies, they go when the
/// lease's time is over.
pub struct Lease {
    id: String,
    expired: CancellationToken,
    /// Sent: the keys stay for the rest of the lease's time. Dropped: they go now.
    detach: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Lease {
    pub(crate) fn start(id: String, ttl: Duration, store: impl Renew) -> Self {
        let (detach, mut detached) = oneshot::channel();
        let expired = CancellationToken::new();
        let (lease, expiry) = (id.clone(), expired.clone());
        let task = tokio::spawn(async move {
            let ended = loop {
                tokio::select! {
                    ended = &mut detached => break ended,
                    () = sleep(ttl / 3) => {}
                }
                match store.renew(&lease).await {
                    Err(Error::LeaseExpired) => return expiry.cancel(),
                    // Only the store can say that the time is over: its clock may have stood still as well.
                    Err(error) => debug!(%error, "cannot renew a lease: trying again"),
                    Ok(()) => {}
                }
            };
            if ended.is_err()
                && let Err(error) = revoke(&store, &lease, ttl.min(REVOKE_TIMEOUT)).await
            {
                debug!(%error, "cannot revoke a lease: its keys stay until it expires");
            }
        });
        Self {
            id,
            expired,
            detach,
            task,
        }
    }

    pub fn id(&self) -> &str {
        &self.id
    }

    /// Waits until the store has removed the lease and its keys, because nobody could renew it in time.
    pub async fn expired(&self) {
        self.expired.cancelled().await;
    }

    /// Removes the lease and its keys, and waits until that is done. Gives up if the store cannot be reached for ten seconds.
    pub async fn revoke(self) {
        drop(self.detach);
        let _ = self.task.await;
    }

    /// Stops renewing. The keys stay for the rest of the lease's time.
    pub fn detach(self) {
        let _ = self.detach.send(());
    }
}

/// The store may be back for other requests and not yet for this one: with ZooKeeper, each lease has a connection of its own.
async fn revoke(store: &impl Renew, lease: &str, timeout: Duration) -> Result<()> {
    let deadline = Instant::now() + timeout;
    loop {
        match store.revoke(lease).await {
            Err(Error::Unavailable(_)) if Instant::now() < deadline => {
                sleep(retry::jittered(REVOKE_RETRY)).await
            }
            result => return result,
        }
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Lease({})", self.id)
    }
}
