//! Shared networks, which a control plane manages.

use std::collections::BTreeSet;
use std::sync::Arc;

use engine_types::{Error, ErrorKind, Result};
use ipnet::IpNet;

use super::Controller;
use super::create_network::{create_at_plugin, create_local};
use super::remove_network::remove_local;
use crate::context::Context;
use crate::control_plane::{ControlPlane, SharedNetwork};
use crate::locks::NetworkHold;
use crate::model::{Network, Scope};
use crate::network::settings::add_defaults;
use crate::network::shared::{managed_network, per_node_options};
use crate::plugin;
use crate::state::State;

impl Controller {
    /// Sets the control plane for networks of this scope; `None` removes it.
    pub fn set_control_plane(&self, scope: Scope, plane: Option<Arc<dyn ControlPlane>>) {
        let mut planes = self.0.control_planes.lock();
        match plane {
            Some(plane) => planes.insert(scope, plane),
            None => planes.remove(&scope),
        };
    }

    /// The subnets that new networks get only if the user chooses them (`--exclude-subnet`).
    pub fn excluded_subnets(&self) -> &[IpNet] {
        &self.0.config.excluded
    }

    /// Fails if another control plane keeps this host from joining a swarm.
    pub fn check_swarm_allowed(&self) -> Result<()> {
        let planes = self.0.control_planes();
        let reason = planes.iter().find_map(|(_, plane)| plane.excludes_swarm());
        reason.map_or(Ok(()), |reason| Err(Error::system(reason)))
    }

    /// The id of the network with this name, if it can lose the name to another network.
    pub fn id_if_renamable(&self, name: &str) -> Option<String> {
        let is_other = |n: &Network| n.name == name && n.scope != Scope::Global;
        if self.0.state().all_networks().any(is_other) {
            return None;
        }
        self.0.control_plane(Scope::Global)?.id_if_renamable(name)
    }

    /// The id of the global network that this host has used under this name.
    pub fn used_global_network(&self, name: &str) -> Option<String> {
        let state = self.0.state();
        let network = state.resolve(name).ok().filter(|n| n.name == name)?;
        let is_global = network.scope == Scope::Global && state.is_managed(network);
        is_global.then(|| network.id.clone())
    }

    /// Makes a swarm's network known on this host, so that containers can be connected to it. It
    /// is not forgotten as long as the caller keeps the hold.
    pub async fn add_shared_network(&self, network: SharedNetwork) -> Result<NetworkHold> {
        add_shared(&self.0, network, Scope::Swarm).await
    }

    /// Forgets a shared network and its endpoints on other hosts. Fails while this host has an
    /// endpoint or a hold on it.
    pub async fn forget_shared_network(&self, id: &str) -> Result<()> {
        let context = &self.0;
        let _lock = match remove_local(context, id).await {
            Err(error)
                if error.kind == ErrorKind::NotFound && context.state().network(id).is_err() =>
            {
                return Ok(());
            }
            removed => removed?,
        };
        let mut state = context.state();
        let remote = state.remote.remove(id).unwrap_or_default();
        let keys = remote
            .ids()
            .into_iter()
            .map(|endpoint| format!("{id}/{endpoint}"));
        context.store.forget_remote(keys.collect());
        Ok(())
    }

    /// Forgets all networks that a control plane manages in this scope, except these and those that this host uses.
    pub async fn retain_shared_networks(&self, scope: Scope, ids: &BTreeSet<String>) {
        let gone: Vec<String> = {
            let state = self.0.state();
            let known = state.all_networks();
            let gone = known.filter(|n| n.scope == scope && state.is_managed(n));
            let gone = gone.filter(|n| !ids.contains(&n.id) && !state.is_in_use(&n.id));
            gone.map(|n| n.id.clone()).collect()
        };
        for id in gone {
            // It fails if a container has just joined.
            if let Err(error) = self.forget_shared_network(&id).await {
                tracing::debug!(network = id, %error, "cannot forget a network that is gone");
            }
        }
    }
}

/// See [`Controller::add_shared_network`]. An overlay network has no rows until an endpoint joins. Others are created as networks
/// of this host with the shared id.
pub(super) async fn add_shared(
    context: &Context,
    shared: SharedNetwork,
    scope: Scope,
) -> Result<NetworkHold> {
    let locks = &context.network_locks;
    let hold = locks.hold(&shared.id);
    plugin::find_driver(context, &shared.driver).await?;
    let capability = context.state().drivers.get(&shared.driver)?.capability();
    let managed = (capability.scope != Scope::Local).then(|| {
        let tunnel_v6 = context.state().host.has_v6_tunnel();
        managed_network(shared.clone(), scope, tunnel_v6)
    });
    // A plugin has created its network from the first description.
    let is_built_in = context.state().drivers.is_built_in(&shared.driver);
    let changeable = managed.as_ref().filter(|_| is_built_in);
    let is_current = || is_current(&context.state(), &shared.id, changeable);
    // A removal that began before the hold has to end first.
    let unchanging = locks.shared([shared.id.clone()].into()).await;
    if is_current()? {
        return Ok(hold);
    }
    drop(unchanging);
    if !is_built_in {
        remove_predecessor(context, &shared).await?;
    }
    let lock = locks.exclusive(&shared.id).await;
    if is_current()? {
        return Ok(hold);
    }
    if let Some(network) = changeable {
        context.commit_new_network(&lock, network.clone()).await?;
    } else if let Some(mut network) = managed {
        create_at_plugin(context, &lock, &mut network).await?;
    } else {
        let name = shared.name.clone();
        let mut options = per_node_options(shared);
        add_defaults(&context.config.network_options, &mut options)?;
        create_local(context, &lock, &name, options).await?;
    }
    Ok(hold)
}

/// Removes a swarm's former network of the same name, which is left if its plugin was away. Fails while that is in use.
async fn remove_predecessor(context: &Context, shared: &SharedNetwork) -> Result<()> {
    let is_former =
        |n: &&Network| n.scope == Scope::Swarm && n.name == shared.name && n.id != shared.id;
    let former = context.state().all_networks().find(is_former).cloned();
    let Some(former) = former else {
        return Ok(());
    };
    match remove_local(context, &former.id).await {
        Err(error) if error.kind != ErrorKind::NotFound => Err(error.context(format!(
            "cannot replace the previous network {}",
            former.name
        ))),
        _ => Ok(()),
    }
}

/// Whether this host has a shared network already, and a `managed` one as described. Fails if it
/// cannot have it.
fn is_current(state: &State, id: &str, managed: Option<&Network>) -> Result<bool> {
    let known = state.network(id).ok();
    let Some(network) = managed else {
        return Ok(known.is_some());
    };
    state.driver(network)?.validate(network, &[])?;
    // The IPAM settings are only shown, and older releases have stored fewer of them.
    let differs = |known: &Network| {
        let mut known = known.clone();
        known.ipam.clone_from(&network.ipam);
        known.has_global_plugin = network.has_global_plugin;
        // It changes with the VTEP, also while the network is in use.
        known.tunnel_v6 = network.tunnel_v6;
        known != *network
    };
    if known.is_some_and(differs) && state.is_in_use(id) {
        return Err(Error::forbidden(format!(
            "network {} cannot change while it has endpoints here",
            network.name
        )));
    }
    Ok(known == managed)
}
