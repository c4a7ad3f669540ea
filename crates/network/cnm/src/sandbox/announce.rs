use std::net::{IpAddr, UdpSocket};

use netstate::Ns;

use crate::context::Context;
use crate::driver::Gateway;
use crate::model::Network;

/// RFC 863
const DISCARD: u16 = 9;

/// Announces a new endpoint's address to the other hosts on its network. The address may have belonged to another host a
/// moment ago. To announce it, the container's kernel is made to send an ARP request or neighbour solicitation, from which
/// bridges and neighbours learn.
pub(crate) async fn announce_address(context: &Context, container: &str, network: &Network) {
    let found = {
        let state = context.state();
        let is_shared = state.driver(network).is_ok_and(|driver| {
            driver.capability().on_demand || driver.gateway(network) == Gateway::Router
        });
        let sandbox = state.sandboxes.get(container).filter(|_| is_shared);
        sandbox.and_then(|s| Some((s.ns()?, s.endpoint_on(&network.id)?.ips().next()?)))
    };
    let Some((ns, own)) = found else {
        return;
    };
    let pool = network.pool_of(&own).map(|(_, pool)| pool);
    let other = pool.and_then(|p| p.gateway.or_else(|| p.subnet.hosts().next()));
    announce(context, container, &ns, own, other).await;
}

/// Makes the container send a packet from its address `own` to another one of the subnet.
pub(crate) async fn announce(
    context: &Context,
    container: &str,
    ns: &Ns,
    own: IpAddr,
    other: Option<IpAddr>,
) {
    let Some(other) = other else {
        return;
    };
    let send = move || UdpSocket::bind((own, 0))?.send_to(&[], (other, DISCARD));
    match context.run_in(ns, send).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::debug!(container, %error, "cannot announce a new address"),
        Err(error) => tracing::debug!(container, %error, "cannot announce a new address"),
    }
}
