//! The other hosts' leases, and the routes to their subnets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use netstate::NetState;
use tracing::{info, warn};

use crate::lease::Lease;
use crate::rows::Site;

pub struct Peers {
    site: Arc<Site>,
    kernel: NetState,
    tunnel: tunnel::Supervisor,
    /// By their keys in the store.
    leases: BTreeMap<String, Lease>,
    /// Keys of those whose rows the kernel refused.
    failed: BTreeSet<String>,
}

impl Peers {
    pub fn new(site: Arc<Site>, kernel: NetState, tunnel: tunnel::Supervisor) -> Self {
        Self {
            site,
            kernel,
            tunnel,
            leases: BTreeMap::new(),
            failed: BTreeSet::new(),
        }
    }

    pub fn keys(&self) -> impl Iterator<Item = String> {
        self.leases.keys().cloned()
    }

    pub async fn update(&mut self, key: String, lease: Lease) {
        if self.leases.get(&key) != Some(&lease) {
            info!(subnet = %lease.subnets, host = %lease.attributes.public_ip, "another host's subnet added");
            self.leases.insert(key.clone(), lease);
            self.program(&key).await;
        }
    }

    pub async fn remove(&mut self, key: &str) {
        if let Some(lease) = self.leases.remove(key) {
            info!(subnet = %lease.subnets, host = %lease.attributes.public_ip, "another host's subnet removed");
            self.program(key).await;
        }
    }

    /// Declares the rows of a lease; none if it is gone.
    async fn program(&mut self, key: &str) {
        let rows = match self.leases.get(key).map(|lease| self.site.peer_rows(lease)) {
            None => Vec::new(),
            Some(Ok(rows)) => rows,
            Some(Err(error)) => {
                warn!(lease = key, %error, "cannot reach another host's subnet");
                Vec::new()
            }
        };
        if let Err(error) = self.kernel.set(key, rows).await {
            warn!(lease = key, %error, "cannot reach another host's subnet: trying again later");
            self.failed.insert(key.to_owned());
        }
    }

    /// This host has another address: which hosts are on its link, for one, may have changed.
    pub async fn move_to(&mut self, site: Arc<Site>) {
        self.site = site;
        self.failed.extend(self.leases.keys().cloned());
        self.retry().await;
    }

    pub async fn retry(&mut self) {
        for key in std::mem::take(&mut self.failed) {
            self.program(&key).await;
        }
    }

    /// Ends the process if no tunnel is needed. Otherwise its supervisor keeps it running.
    pub async fn configure_tunnel(&self) {
        let tunnel = self.site.tunnel(self.leases.values());
        if let Err(error) = self.tunnel.configure(tunnel).await {
            warn!(
                error = format!("{error:#}"),
                "cannot configure the tunnel to the other hosts"
            );
        }
    }
}
