//! Manages the process from the daemon's side.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use peers::{LocalEndpoints, News};
use serde::Serialize;
use serde_json::Value;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::feed;
use crate::orders::Orders;

const ROLE_INTERVAL: Duration = Duration::from_secs(1);
const PAUSE_FACTOR: u32 = 20;
const MAX_PAUSE_PER_ENDPOINT: Duration = Duration::from_millis(1);

/// When this is dropped, the process takes over.
#[derive(Clone)]
pub struct StandIn {
    supervisor: Arc<sidecar::Supervisor<Option<Orders<Value>>, ()>>,
    /// Held while a message is sent.
    wanted: Arc<Mutex<Wanted>>,
    role_changed: Arc<Notify>,
    /// Its receiver is the task of [`Self::start_following`].
    has_stopped_following: watch::Sender<bool>,
    exec_root: PathBuf,
}

struct Wanted {
    role: Option<Value>,
    grace: Duration,
    tunnel_keys: Value,
}

/// Leaves out the role, which has keys or passwords.
impl fmt::Debug for StandIn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StandIn").finish_non_exhaustive()
    }
}

impl StandIn {
    /// `arguments` start this program as the process. With a `grace` of zero, none is started.
    pub fn new(exec_root: &Path, arguments: Vec<OsString>, grace: Duration) -> Self {
        let socket = exec_root.join("stand-in.sock");
        Self {
            supervisor: Arc::new(sidecar::Supervisor::start("stand-in", socket, arguments)),
            wanted: Arc::new(Mutex::new(Wanted {
                role: None,
                grace,
                tunnel_keys: Value::Null,
            })),
            role_changed: Arc::default(),
            has_stopped_following: watch::Sender::new(false),
            exec_root: exec_root.into(),
        }
    }

    /// Returns what the process has learned of other hosts, if it stands in.
    pub async fn news(&self) -> Vec<News> {
        feed::summary(&self.exec_root).await.unwrap_or_default()
    }

    /// Applies what the process learns until it is relieved. That takes long if the daemon is locked or finds no manager.
    pub fn start_following(&self, networks: cnm::Controller) {
        let exec_root = self.exec_root.clone();
        let mut has_stopped = self.has_stopped_following.subscribe();
        tokio::spawn(async move {
            let is_over = async { drop(has_stopped.wait_for(|has_stopped| *has_stopped).await) };
            feed::follow(&exec_root, &networks, is_over).await;
        });
    }

    /// Returns when the last of the process's news have been applied.
    pub async fn stop_following(&self) {
        self.has_stopped_following.send_replace(true);
        self.has_stopped_following.closed().await;
    }

    /// Sets the keys of encrypted networks. The follower needs them for hosts that join such a network.
    pub async fn set_tunnel_keys(&self, keys: Value, networks: &cnm::Controller) {
        self.wanted.lock().await.tunnel_keys = keys;
        self.update(networks).await;
    }

    /// Returns when the process announces nothing any more. It forgets its role.
    pub async fn relieve(&self) {
        self.stop_following().await;
        let mut wanted = self.wanted.lock().await;
        wanted.role = None;
        self.configure(None).await;
    }

    /// Makes sure that nobody stands in for this daemon.
    pub async fn disable(&self) {
        self.wanted.lock().await.grace = Duration::ZERO;
        self.relieve().await;
    }

    /// Keeps the process informed of this host's endpoints and of its role, until this is dropped.
    /// Without a role, nobody stands in.
    pub async fn keep_ready<R: Serialize, F: Future<Output = Option<R>>>(
        &self,
        networks: &cnm::Controller,
        role: impl Fn() -> F,
    ) {
        let mut endpoints = networks.local_endpoints();
        let mut has_changed = true;
        loop {
            let role = role().await.map(serde_json::to_value).transpose();
            let role = role.unwrap_or_else(|error| {
                warn!(%error, "cannot describe the stand-in's role");
                None
            });
            let former = std::mem::replace(&mut self.wanted.lock().await.role, role.clone());
            let start = Instant::now();
            if role.is_none() && former.is_some() {
                self.relieve().await;
            } else if has_changed || role != former {
                self.update(networks).await;
            }
            let count = endpoints
                .borrow()
                .networks
                .values()
                .map(BTreeMap::len)
                .sum();
            sleep(pause(start.elapsed(), count)).await;
            has_changed = tokio::select! {
                changed = timeout(ROLE_INTERVAL, endpoints.changed()) => changed.is_ok(),
                () = self.role_changed.notified() => false,
            };
        }
    }

    /// Makes [`Self::keep_ready`] ask for the role now.
    pub fn refresh_role(&self) {
        self.role_changed.notify_one();
    }

    /// Sends this host's endpoints now, if this daemon has a role for the process.
    pub async fn update(&self, networks: &cnm::Controller) {
        let wanted = self.wanted.lock().await;
        if let Some(role) = &wanted.role
            && !wanted.grace.is_zero()
        {
            // The borrow has to end here: the controller writes the channel with its state locked.
            let endpoints = networks.local_endpoints().borrow().clone();
            let orders = Orders {
                role: role.clone(),
                grace: wanted.grace,
                endpoints: LocalEndpoints::clone(&endpoints),
                namespaces: networks.endpoint_namespaces(),
                exec_root: self.exec_root.clone(),
                tunnel_keys: wanted.tunnel_keys.clone(),
            };
            self.configure(Some(orders)).await;
        }
    }

    async fn configure(&self, orders: Option<Orders<Value>>) {
        if let Err(error) = self.supervisor.configure_or_retry(orders).await {
            let error = format!("{error:#}");
            warn!(
                error,
                "cannot configure the process that stands in for a stopped daemon"
            );
        }
    }
}

/// Returns the pause after a message. Each has all endpoints, so a dense host sends them rarely. A
/// message about few endpoints is slow only by chance, or because it starts the process.
fn pause(took: Duration, endpoints: usize) -> Duration {
    let longest = MAX_PAUSE_PER_ENDPOINT * u32::try_from(endpoints).unwrap_or(u32::MAX);
    (took * PAUSE_FACTOR).min(longest).min(ROLE_INTERVAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_dense_host_pauses_long_after_a_slow_message() {
        let slow = Duration::from_millis(100);
        assert!(pause(slow, 3) < Duration::from_millis(10));
        assert_eq!(pause(slow, 2000), ROLE_INTERVAL);
    }
}
