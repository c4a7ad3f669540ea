//! Finds the plugins of a network.

use std::sync::Arc;

use engine_types::Result;

use crate::context::Context;
use crate::model::Network;
use crate::plugin_interface::{IpamPlugin, NetworkPlugin, Plugins};
use crate::state::driver_not_found;

pub(super) fn plugins(context: &Context, name: &str) -> Result<Arc<dyn Plugins>> {
    let plugins = context.state().drivers.plugins.clone();
    plugins.ok_or_else(|| driver_not_found(name))
}

/// Makes sure that a driver is known. If it is not built in, a plugin with this name must run.
pub(crate) async fn find_driver(context: &Context, name: &str) -> Result<()> {
    if !context.state().drivers.is_built_in(name) {
        let scope = find_network_plugin(context, name).await?.scope();
        context.state().drivers.add_plugin_driver(name, scope);
        context.nodes_changed.notify_one();
    }
    Ok(())
}

pub(crate) async fn find_network_plugin(
    context: &Context,
    name: &str,
) -> Result<Arc<dyn NetworkPlugin>> {
    plugins(context, name)?.network(name).await
}

/// The plugin that drives the network; `None` for a built-in driver.
pub(crate) async fn network_plugin(
    context: &Context,
    network: &Network,
) -> Result<Option<Arc<dyn NetworkPlugin>>> {
    if !context.state().has_driver_plugin(network) {
        return Ok(None);
    }
    let plugin = find_network_plugin(context, &network.driver).await?;
    Ok(Some(plugin))
}

/// The plugin that allocates the network's addresses, if there is one.
pub(crate) async fn ipam_plugin(
    context: &Context,
    network: &Network,
) -> Result<Option<Arc<dyn IpamPlugin>>> {
    if !network.has_ipam_plugin() {
        return Ok(None);
    }
    let name = &network.ipam.driver;
    plugins(context, name)?.ipam(name).await.map(Some)
}
