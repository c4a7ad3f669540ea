use engine_types::Result;

use super::create_network::create_new;
use crate::context::Context;
use crate::desired::network_rows;
use crate::model::GATEWAY_BRIDGE;
use crate::network::gateway_bridge::{options, release_ipv6, take_ipv6};
use crate::network::host_subnets::reserved_subnets;
use crate::network::install::restore_in_kernel;

/// Creates `docker_gwbridge`, unless it exists.
pub(super) async fn ensure_gateway_bridge(context: &Context) -> Result<()> {
    let _lock = context.creating_gateway_bridge.lock().await;
    let exists = {
        let state = context.state();
        state.all_networks().any(|n| n.name == GATEWAY_BRIDGE)
    };
    if !exists {
        let network = create_new(context, GATEWAY_BRIDGE, options()).await?;
        context.events.emit("create", &network, None);
    }
    Ok(())
}

/// Gives `docker_gwbridge` an IPv6 subnet, because the ingress network has IPv6. Endpoints that are on it already stay as they
/// are.
pub(super) async fn ensure_gateway_bridge_has_ipv6(context: &Context) -> Result<()> {
    let bridge = context.state().resolve(GATEWAY_BRIDGE)?.clone();
    if bridge.enable_ipv6 {
        return Ok(());
    }
    let lock = context.network_locks.exclusive(&bridge.id).await;
    context.state().network(lock.id())?;
    let avoid = reserved_subnets(context).await?;
    let Some((before, after)) = take_ipv6(&mut context.state(), &avoid)? else {
        return Ok(());
    };
    let rows = network_rows(&context.state(), &after);
    let mut changed = context.set_rows(vec![rows]).await;
    if changed.is_ok() {
        changed = context.commit_network(&lock, Some(after.clone())).await;
    }
    if changed.is_err() {
        restore_in_kernel(context, &before).await;
        release_ipv6(&mut context.state(), &before, &after);
    }
    changed
}
