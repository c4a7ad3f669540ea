use super::ingress::{keep_proxy, update_ingress};
use crate::context::Context;
use crate::desired::ChangedServices;

/// Applies the rows of services that are out of date on these networks. Returns false on failure; they
/// are tried again later.
pub(crate) async fn update_services(context: &Context, networks: &[String]) -> bool {
    let _locks = context.lock_network_rows(networks).await;
    let mut changes = ChangedServices::find(&mut context.state(), networks);
    let rows = changes.take_rows();
    if !rows.is_empty() {
        // The proxy has to listen before rows lead to it.
        let needs_proxy = context.state().needs_proxy();
        if needs_proxy {
            keep_proxy(context, true).await;
        }
        if let Err(error) = context.set_rows(rows).await {
            tracing::error!(%error, "cannot update load balancing of services");
            changes.revert(&mut context.state());
            for network in networks {
                context.retry_later(network, &[]);
            }
            return false;
        }
    }
    let new_ports = changes.commit(&mut context.state());
    update_ingress(context, networks, new_ports).await;
    true
}
