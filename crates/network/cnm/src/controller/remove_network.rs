use std::sync::atomic::{AtomicBool, Ordering};

use engine_types::network::PruneReport;
use engine_types::{Error, Filters, Result};

use super::Controller;
use super::create_network::{emit_shared, release_subnets};
use crate::context::Context;
use crate::locks::NetworkLock;
use crate::model::{Network, Scope};
use crate::network::filter::PruneFilter;
use crate::network::inspect;
use crate::network::install::{remove_from_kernel, restore_in_kernel};
use crate::plugin;

impl Controller {
    /// Removes a network that nothing uses.
    pub async fn remove(&self, id_or_name: &str) -> Result<()> {
        let context = &self.0;
        let found = inspect::find(context, id_or_name, "").await?;
        let known = context.state().network(&found.id).cloned();
        let plane = match &known {
            Ok(network) => context.control_plane_of(network),
            Err(_) => Scope::parse(&found.scope).and_then(|scope| context.control_plane(scope)),
        };
        if let Some(plane) = plane {
            plane.remove(&found.id).await?;
            if found.scope == Scope::Global.as_str() {
                emit_shared(context, "destroy", &found.id, &found.name, found.driver);
            }
            return Ok(());
        }
        let network = known?;
        if network.is_predefined() {
            return Err(Error::forbidden(format!(
                "{} is a pre-defined network and cannot be removed",
                network.name
            )));
        }
        let removed = remove_local(context, &network.id).await;
        removed.map_err(|e| e.context("error while removing network"))?;
        context.events.emit("destroy", &network, None);
        Ok(())
    }

    /// Removes all networks that nothing uses and that match the filters.
    pub async fn prune(&self, filters: &Filters) -> Result<PruneReport> {
        static RUNNING: AtomicBool = AtomicBool::new(false);
        let filter = PruneFilter::new(filters)?;
        if RUNNING.swap(true, Ordering::AcqRel) {
            return Err(Error::conflict("a prune operation is already running"));
        }
        let report = self.prune_matching(&filter).await;
        RUNNING.store(false, Ordering::Release);
        report
    }

    async fn prune_matching(&self, filter: &PruneFilter<'_>) -> Result<PruneReport> {
        let mut deleted = Vec::new();
        for network in self.list(&Filters::default()).await? {
            if !filter.matches(&network) || self.0.state().is_in_use(&network.id) {
                continue;
            }
            match self.remove(&network.id).await {
                Ok(()) => deleted.push(network.name),
                // Another node uses it, or a container of this host has just joined it.
                Err(error) => {
                    tracing::debug!(network = %network.name, %error, "cannot prune a network");
                }
            }
        }
        self.0.events.emit_pruned();
        Ok(PruneReport {
            networks_deleted: Some(deleted).filter(|d| !d.is_empty()),
        })
    }
}

/// Removes a network from this host, unless it is in use. Returns the lock, for those who have
/// more to remove.
pub(super) async fn remove_local(context: &Context, id: &str) -> Result<NetworkLock> {
    // Waiting for the lock would delay the containers of a network that is in use.
    unused(context, id)?;
    let lock = context.network_locks.exclusive(id).await;
    let network = unused(context, id)?;
    remove_from_kernel(context, id).await?;
    let mut removed = plugin::delete_network(context, &network).await;
    if removed.is_ok() {
        removed = context.commit_network(&lock, None).await;
    }
    match removed {
        Ok(()) => release_subnets(context, &network).await,
        Err(_) => restore_in_kernel(context, &network).await,
    }
    removed.map(|()| lock)
}

/// Returns a network if nothing uses it.
fn unused(context: &Context, id: &str) -> Result<Network> {
    // The hold comes first: it ends only when its container has an endpoint.
    let is_held = context.network_locks.is_held(id);
    let state = context.state();
    let network = state.network(id)?;
    let users = state.endpoints_on(id).map(|(sandbox, endpoint)| {
        let (name, id) = (sandbox.spec.name(), &endpoint.id);
        format!("name:\"{name}\" id:\"{id:.12}\"")
    });
    let users: Vec<_> = users.collect();
    let name = &network.name;
    let depends = |n: &Network| n.config_from == *name;
    let why = if !users.is_empty() {
        format!("network {name} has active endpoints ({})", users.join(", "))
    } else if is_held {
        format!("a container is about to join network {name}")
    } else if network.config_only && state.all_networks().any(depends) {
        format!("configuration network {name:?} is in use")
    } else {
        return Ok(network.clone());
    };
    Err(Error::forbidden(why))
}
