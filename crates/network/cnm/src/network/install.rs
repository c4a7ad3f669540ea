//! Adds a network to the kernel, the store and the state, or to none of them.

use engine_types::{Error, Result};

use super::held_subnets::check_not_held;
use super::settings::check_name;
use super::subnets::validate;
use crate::context::Context;
use crate::desired::{network_owner, network_rows};
use crate::locks::NetworkLock;
use crate::model::{Network, is_predefined};

/// Containers can join the network only once it is in the kernel and on the disk.
pub(crate) async fn install(
    context: &Context,
    lock: &NetworkLock,
    network: &Network,
) -> Result<()> {
    let _one_at_a_time = context.installing.lock().await;
    {
        let state = context.state();
        check_name(&state, &network.name)?;
        validate(&state, network)?;
    }
    add_to_kernel(context, network).await?;
    let stored = context.commit_new_network(lock, network.clone()).await;
    if stored.is_err()
        && let Err(error) = remove_from_kernel(context, &network.id).await
    {
        tracing::error!(network = %network.id, %error, "cannot remove a network from the kernel that could not be stored");
    }
    stored
}

async fn add_to_kernel(context: &Context, network: &Network) -> Result<()> {
    let (parent, rows) = {
        let state = context.state();
        let driver = state.driver(network)?;
        let parent = driver.parent(network).filter(|_| !network.config_only);
        (parent, network_rows(&state, network))
    };
    if let Some(parent) = parent {
        let needs_link = !parent.links.is_empty();
        // This also fails if the kernel does not support the kind of link.
        let found = context.kernel.has_parent(parent.kind, parent.links).await;
        if !found.map_err(Error::system)? && needs_link {
            return Err(Error::system(parent.missing));
        }
    }
    if let Err(error) = check_not_held(context, std::slice::from_ref(&rows)).await {
        // The daemon would not start without its default bridge.
        if !is_predefined(&network.name) {
            return Err(error);
        }
        tracing::warn!(%error, "containers on the default bridge may be unreachable");
    }
    context.set_rows(vec![rows]).await
}

pub(crate) async fn remove_from_kernel(context: &Context, id: &str) -> Result<()> {
    context
        .set_rows(vec![(network_owner(id), Vec::new())])
        .await
}

/// Gives a network its rows back after a change has failed.
pub(crate) async fn restore_in_kernel(context: &Context, network: &Network) {
    let rows = network_rows(&context.state(), network);
    if let Err(error) = context.set_rows(vec![rows]).await {
        tracing::error!(network = %network.id, %error, "cannot undo a failed change of a network in the kernel");
    }
}
