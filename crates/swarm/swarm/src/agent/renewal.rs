//! Renews the node's certificate after 50 % to 80 % of its validity, and at once when the managers ask for it.

use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use retry::Backoff;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tonic::transport::Channel;
use tracing::warn;

use crate::ca::{Error, Identity, request};

const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// Disk space for a new certificate and key, in bytes.
const ROOM: u64 = 64 << 10;

pub(super) struct Renewal {
    identity: Identity,
    /// The channel to the manager of the open session.
    channel: watch::Receiver<Option<Channel>>,
    requested: Mutex<Requested>,
    notify: Notify,
}

/// What the managers have asked for.
#[derive(Default)]
struct Requested {
    certificate: bool,
    root_pem: Option<Vec<u8>>,
}

impl Renewal {
    pub fn new(identity: Identity, channel: watch::Receiver<Option<Channel>>) -> Self {
        Self {
            identity,
            channel,
            requested: Mutex::default(),
            notify: Notify::new(),
        }
    }

    /// Renews the certificate soon, because the managers ask for it.
    pub fn request_certificate(&self) {
        self.requested().certificate = true;
        self.notify.notify_one();
    }

    /// Names the swarm's root CA. If this node trusts another one, it replaces that and renews the certificate.
    pub fn request_root(&self, root_pem: Vec<u8>) {
        self.requested().root_pem = Some(root_pem);
        self.notify.notify_one();
    }

    fn requested(&self) -> MutexGuard<'_, Requested> {
        self.requested.lock()
    }

    /// Waits for a request that was not fulfilled yet. Managers repeat their requests in each session message.
    async fn wait_for_request(&self) {
        loop {
            self.notify.notified().await;
            let root_pem = self.identity.live.get().root_pem.clone();
            let requested = self.requested();
            let new_root = requested.root_pem.as_ref();
            if requested.certificate || new_root.is_some_and(|new| *new != root_pem) {
                return;
            }
        }
    }

    pub async fn run(&self) {
        loop {
            let leaf = self.identity.live.get().leaf.clone();
            let due = leaf.renewal(rand::random_range(0.0..1.0));
            tokio::select! {
                () = sleep_until(due) => {}
                () = self.wait_for_request() => {}
                () = self.identity.renew.notified() => {}
            }
            let mut backoff = RETRY;
            while let Err(error) = self.renew().await {
                warn!(node.id = self.identity.node_id, %error, "failed to renew the certificate");
                sleep(backoff.pause()).await;
            }
        }
    }

    /// Waits for a session, then renews the certificate. A requested root CA that cannot be used is dropped; the managers will send
    /// it again.
    pub async fn renew(&self) -> Result<(), Error> {
        let mut channel = self.channel.clone();
        let channel = channel
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|channel| channel.clone());
        let channel = channel.ok_or_else(|| Error::Other("the agent is stopping".into()))?;
        // Once the managers have issued the certificate, they may retire the former root CA.
        disk::check_room(&self.identity.dir, ROOM).map_err(|e| Error::Other(e.to_string()))?;
        let requested = std::mem::take(&mut *self.requested());
        let root_pem = requested
            .root_pem
            .unwrap_or_else(|| self.identity.live.get().root_pem.clone());
        request::renew(&self.identity, channel, &root_pem).await?;
        // What was asked for meanwhile is done, too. If not, the managers ask again.
        self.requested().certificate = false;
        Ok(())
    }
}

/// Looks at the clock again every minute, because it may be set, or the host suspended.
async fn sleep_until(due: SystemTime) {
    while let Ok(left) = due.duration_since(SystemTime::now()) {
        sleep(left.min(Duration::from_secs(60))).await;
    }
}
