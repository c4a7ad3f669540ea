//! A transition's locks on the rows of on-demand networks.
//!
//! All containers of an overlay network share its lock, and all tasks with published ports that of the ingress network. So a
//! transition gives these locks up while it waits for a plugin.

use tokio::sync::OwnedMutexGuard;

use crate::context::Context;

pub(super) struct RowLocks<'a> {
    context: &'a Context,
    networks: &'a [String],
    guards: Vec<OwnedMutexGuard<()>>,
    /// Whether the sandbox is on a network with a plugin, before or after the change.
    has_plugins: bool,
}

impl<'a> RowLocks<'a> {
    /// `touched` are all networks of the sandbox, and `networks` those whose endpoints change.
    pub async fn new(context: &'a Context, networks: &'a [String], touched: &[String]) -> Self {
        let has_plugins = {
            let state = context.state();
            let mut all = touched.iter().filter_map(|id| state.network(id).ok());
            all.any(|network| state.has_driver_plugin(network) || network.has_ipam_plugin())
        };
        Self {
            context,
            networks,
            guards: context.lock_network_rows(networks).await,
            has_plugins,
        }
    }

    /// Runs calls to plugins without the locks. The kernel must have the sandbox's present rows on the locked networks.
    pub async fn released<T>(&mut self, calls: impl Future<Output = T>) -> T {
        if !self.has_plugins {
            return calls.await;
        }
        self.guards.clear();
        let result = calls.await;
        self.guards = self.context.lock_network_rows(self.networks).await;
        result
    }
}
