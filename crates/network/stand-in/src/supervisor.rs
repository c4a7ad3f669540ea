//! Manages the process from the daemon's side.

use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use peers::LocalEndpoints;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::orders::Orders;

const ROLE_INTERVAL: Duration = Duration::from_secs(1);
/// Each message has all endpoints. The pause after it is this many times as long as it took, up to
/// `ROLE_INTERVAL`, so that a dense host spends little time on them.
const PAUSE_FACTOR: u32 = 20;

/// When this is dropped, the process takes over.
#[derive(Clone, Debug)]
pub struct StandIn {
    supervisor: Arc<sidecar::Supervisor<Option<Orders<Value>>, ()>>,
    grace: Arc<Mutex<Duration>>,
}

impl StandIn {
    /// `arguments` start this program as the process. With a `grace` of zero, none is started.
    pub fn new(exec_root: &Path, arguments: Vec<OsString>, grace: Duration) -> Self {
        let socket = exec_root.join("stand-in.sock");
        Self {
            supervisor: Arc::new(sidecar::Supervisor::start("stand-in", socket, arguments)),
            grace: Arc::new(Mutex::new(grace)),
        }
    }

    /// Returns when the process announces nothing any more. It forgets its role.
    pub async fn relieve(&self) {
        self.configure(None).await;
    }

    /// Makes sure that nobody stands in for this daemon.
    pub async fn disable(&self) {
        *self.grace.lock().await = Duration::ZERO;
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
        let mut sent_role = None;
        let mut has_changed = false;
        loop {
            let role = role()
                .await
                .and_then(|role| serde_json::to_value(role).ok());
            let grace = self.grace.lock().await;
            let start = Instant::now();
            if !grace.is_zero() && (has_changed || role != sent_role) {
                sent_role.clone_from(&role);
                let orders = role.map(|role| Orders {
                    role,
                    grace: *grace,
                    endpoints: LocalEndpoints::clone(&endpoints.borrow_and_update()),
                    namespaces: networks.endpoint_namespaces(),
                });
                self.configure(orders).await;
            }
            drop(grace);
            sleep(ROLE_INTERVAL.min(start.elapsed() * PAUSE_FACTOR)).await;
            has_changed = timeout(ROLE_INTERVAL, endpoints.changed()).await.is_ok();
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
