use engine_types::Result;

use super::ingress::{keep_proxy, update_ingress};
use crate::context::Context;
use crate::desired::ChangedServices;
use crate::state::PortRange;
use crate::store::REFUSING;

/// The most services whose rows go to the kernel at once. Thousands would need more memory for a moment than they keep.
const SERVICES_AT_ONCE: usize = 128;
const MAX_BATCHES: usize = 256;

/// Applies the rows of services that are out of date on these networks. Returns false on failure; they
/// are tried again later.
pub(crate) async fn update_services(context: &Context, networks: &[String]) -> bool {
    let _locks = context.lock_network_rows(networks).await;
    for network in networks {
        apply_batches(context, network).await;
    }
    let changes = ChangedServices::find(&mut context.state(), networks);
    store_refusing(context, networks);
    match apply(context, changes).await {
        Ok(new_ports) => {
            update_ingress(context, networks, new_ports).await;
            true
        }
        Err(error) => {
            tracing::error!(%error, "cannot update load balancing of services");
            for network in networks {
                context.retry_later(network, &[]);
            }
            false
        }
    }
}

/// Stores the addresses that refuse connections, if those of these networks have changed. No other host would tell them again.
fn store_refusing(context: &Context, networks: &[String]) {
    let mut state = context.state();
    let mut has_changed = false;
    for network in networks {
        if let Some(services) = state.networks.services_mut(network) {
            has_changed |= std::mem::take(&mut services.is_refusing_unstored);
        }
    }
    if has_changed {
        let all = state
            .networks
            .values()
            .filter(|entry| !entry.services.refusing.is_empty());
        let all = Vec::from_iter(
            all.map(|entry| (entry.network.id.clone(), entry.services.refusing.clone())),
        );
        context
            .store
            .set_soon(REFUSING, [(String::new(), Some(&all))]);
    }
}

/// Applies full batches of services' addresses. One that fails may depend on the rest, and is left to go with it.
async fn apply_batches(context: &Context, network: &str) {
    // Services go on changing meanwhile, and others wait for the lock.
    for _ in 0..MAX_BATCHES {
        let batch = ChangedServices::find_batch(&mut context.state(), network, SERVICES_AT_ONCE);
        let Some(batch) = batch else { return };
        if let Err(error) = apply(context, batch).await {
            tracing::debug!(%error, "cannot update some services without the others");
            return;
        }
    }
}

/// Returns the host's ports that lead into the routing mesh and did not before.
async fn apply(context: &Context, mut changes: ChangedServices) -> Result<Vec<PortRange>> {
    let rows = changes.take_rows();
    if !rows.is_empty() {
        // The proxy has to listen before rows lead to it.
        let needs_proxy = context.state().needs_proxy();
        if needs_proxy {
            keep_proxy(context, true).await;
        }
        if let Err(error) = context.set_rows(rows).await {
            changes.revert(&mut context.state());
            return Err(error);
        }
    }
    Ok(changes.commit(&mut context.state()))
}
