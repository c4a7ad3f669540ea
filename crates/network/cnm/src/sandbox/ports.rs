//! The published ports of a sandbox.

use engine_types::{Error, Result};

use super::input_gate::update_gate;
use super::relay_filter::filter_and_serve;
use crate::context::Context;
use crate::desired::relayed_ports;
use crate::model::{Mapping, Role, Sandbox};

/// Reserves host ports for everything that the sandbox publishes, and returns its new mappings. Ports in `current` are kept if
/// they still fit.
pub(crate) async fn publish(
    context: &Context,
    sandbox: &Sandbox,
    current: &[Mapping],
) -> Result<Vec<Mapping>> {
    if !sandbox.spec.ports.is_empty() {
        update_gate(context).await?;
    }
    let (endpoint, paths, firewall, ports) = {
        let state = context.state();
        let gateway = state.gateway_of(sandbox, false);
        let gateway = gateway.or_else(|| state.gateway_of(sandbox, true));
        let endpoint = gateway.map_or_default(|(e, _)| e.id.clone());
        let firewall = state.host.firewall.clone();
        let paths = state.publish_paths(sandbox);
        (endpoint, paths, firewall, state.ports.clone())
    };
    let published = ports.publish(&sandbox.spec.ports, &paths, &firewall, current);
    if sandbox.spec.role == Role::HostSide {
        // The other engine adds the same words.
        return published.await;
    }
    published.await.map_err(|error: Error| {
        error.context(format!(
            "driver failed programming external connectivity on endpoint {} ({endpoint})",
            sandbox.spec.name(),
        ))
    })
}

/// Reserves the host ports of a sandbox again after a restart.
pub(crate) async fn reserve_again(context: &Context, sandbox: &Sandbox) {
    let (paths, ports) = {
        let state = context.state();
        (state.publish_paths(sandbox), state.ports.clone())
    };
    for error in ports.reserve_again(&sandbox.mappings, &paths).await {
        tracing::warn!(container = %sandbox.spec.container_id, %error, "published port is also used by another program");
    }
}

/// Tells the port relay which ports to serve, if they have changed with the sandbox of this container.
pub(crate) async fn update_port_relay(context: &Context, container: &str) -> Result<()> {
    let Some(relay) = &context.config.port_relay else {
        return Ok(());
    };
    let mut served = context.relayed_ports.lock().await;
    let by_container = {
        let state = context.state();
        let of = |(id, sandbox): (&String, &Sandbox)| {
            Some((
                id.clone(),
                relayed_ports(&state, sandbox, context.kernel.as_ref()),
            ))
            .filter(|(_, ports)| !ports.is_empty())
        };
        let own = state.sandboxes.get_key_value(container).and_then(of);
        match &mut *served {
            Some(served) if served.get(container) == own.as_ref().map(|(_, ports)| ports) => {
                return Ok(());
            }
            Some(served) => {
                let mut next = std::mem::take(served);
                next.remove(container);
                next.extend(own);
                next
            }
            None => state.sandboxes.iter().filter_map(of).collect(),
        }
    };
    // After an error it is unknown which of the changes have yet to be made.
    *served = None;
    filter_and_serve(context, relay.as_ref(), &by_container).await?;
    *served = Some(by_container);
    Ok(())
}
