use std::collections::BTreeSet;

use engine_types::{Error, Result};

use super::Controller;
use super::encryption::update_encrypted_tunnel;
use super::peers::apply_peers;
use crate::context::Context;
use crate::desired::{peer_rows, sandbox_rows};
use crate::model::{Role, Sandbox};
use crate::plugin;
use crate::sandbox::legacy_links::update_links;
use crate::sandbox::ports::{reserve_again, update_port_relay};
use crate::sandbox::resolver::{start_resolver, tell_resolvers};
use crate::service::update::update_services;

const SANDBOXES_AT_ONCE: usize = 32;

impl Controller {
    /// After a restart of the daemon: restores the sandboxes of the containers in `alive` and removes all others.
    ///
    /// Running containers lose no packet: nothing is removed from the kernel before all rows have been added again.
    pub async fn restore(&self, alive: &[String]) -> Result<()> {
        let context = &self.0;
        let alive: BTreeSet<_> = alive.iter().map(String::as_str).collect();
        plugin::follow_restarts(context);
        plugin::remove_unfinished(context);
        let sandboxes: Vec<Sandbox> = context.state().sandboxes.values().cloned().collect();
        let is_alive = |s: &Sandbox| {
            s.is_ingress()
                || matches!(s.spec.role, Role::Anchor | Role::Host)
                || alive.contains(s.spec.container_id.as_str())
        };
        let (living, dead): (Vec<_>, Vec<_>) = sandboxes.into_iter().partition(is_alive);
        declare_rows(context, &living).await;
        for sandbox in dead {
            let container = &sandbox.spec.container_id;
            for error in self.sandbox_remove(container).await {
                tracing::warn!(container, %error, "error while removing the sandbox of a container that has ended");
            }
        }
        plugin::make_postponed_calls(context);
        // Also ends a process whose containers have all ended.
        tell_resolvers(context).await;
        if let Err(error) = update_port_relay(context, "").await {
            tracing::error!(%error, "published ports that the kernel does not translate are unavailable");
        }
        let removed = context.kernel.remove_leftovers().await;
        let removed = removed.map_err(Error::system)?;
        tracing::info!(sandboxes = living.len(), removed, "networks restored");
        Ok(())
    }

    /// For a [follower](crate::Config::is_follower): takes over all sandboxes as the daemon has left them, and removes nothing.
    pub async fn adopt(&self) {
        let sandboxes = Vec::from_iter(self.0.state().sandboxes.values().cloned());
        declare_rows(&self.0, &sandboxes).await;
        tell_resolvers(&self.0).await;
    }
}

/// Declares the rows of these sandboxes, and of all peers and services.
async fn declare_rows(context: &Context, living: &[Sandbox]) {
    let mut restored = BTreeSet::new();
    for some in living.chunks(SANDBOXES_AT_ONCE) {
        let networks = some
            .iter()
            .flat_map(|s| &s.endpoints)
            .map(|e| e.network.as_str());
        let first_on: Vec<_> = networks.filter(|id| restored.insert(*id)).collect();
        restore_sandboxes(context, some, &first_on).await;
    }
    update_encrypted_tunnel(context);
    update_links(context, "").await;
    let networks: Vec<String> = context.state().networks.keys().cloned().collect();
    // The first sandbox on a network may have failed, or come without the peers.
    for network in &networks {
        let _locks = context
            .lock_network_rows(std::slice::from_ref(network))
            .await;
        let destinations = context.state().destinations(network);
        apply_peers(context, network, &destinations).await;
    }
    update_services(context, &networks).await;
    context.is_restored.send_replace(true);
    context.self_managed_changed.notify_one();
}

/// On errors a sandbox stays as it is in the kernel: its packets are still forwarded.
///
/// The first sandboxes on a network bring a peer of each host along: without it, the network's firewall rules would drop that
/// host's packets.
async fn restore_sandboxes(context: &Context, sandboxes: &[Sandbox], first_on: &[&str]) {
    for sandbox in sandboxes {
        let container = &sandbox.spec.container_id;
        let needs_resolver = context.state().needs_resolver(sandbox);
        reserve_again(context, sandbox).await;
        if needs_resolver && let Err(error) = start_resolver(context, container).await {
            tracing::error!(container, %error, "names cannot be resolved in a container");
        }
    }
    let rows = |sandboxes: &[Sandbox], networks: &[&str]| {
        let state = context.state();
        let peers = networks
            .iter()
            .flat_map(|n| peer_rows(&state, n, &state.one_destination_per_host(n)));
        Vec::from_iter(
            sandboxes
                .iter()
                .flat_map(|s| sandbox_rows(&state, s))
                .chain(peers),
        )
    };
    if context.set_rows(rows(sandboxes, first_on)).await.is_ok() {
        return;
    }
    for sandbox in sandboxes {
        let one = std::slice::from_ref(sandbox);
        let on: Vec<&str> = first_on
            .iter()
            .copied()
            .filter(|n| sandbox.endpoint_on(n).is_some())
            .collect();
        let mut restored = context.set_rows(rows(one, &on)).await;
        if restored.is_err() && !on.is_empty() {
            // The kernel may have refused only a peer.
            restored = context.set_rows(rows(one, &[])).await;
        }
        if let Err(error) = restored {
            tracing::error!(container = sandbox.spec.container_id, %error, "cannot restore a sandbox in the kernel");
        }
    }
}
