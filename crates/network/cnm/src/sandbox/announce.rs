//! Announces new addresses. They may have belonged to another container or host a moment ago.

use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;

use netstate::Ns;

use crate::context::Context;
use crate::model::{Announcements, Network};

/// RFC 863
const DISCARD: u16 = 9;

/// Announces a new endpoint's addresses as often as its network says, in the background.
pub(crate) fn announce_endpoint(context: &Arc<Context>, container: &str, network: &Network) {
    // Releases have stored these options without a check.
    let Announcements { count, interval } = network.announcements().unwrap_or_default();
    let (context, container, network) = (
        Arc::downgrade(context),
        container.to_owned(),
        network.id.clone(),
    );
    let find = move || {
        let context = context.upgrade()?;
        let state = context.state();
        let sandbox = state.sandboxes.get(&container)?;
        let endpoint = sandbox.endpoint_on(&network)?;
        let addresses = Some(Vec::from_iter(endpoint.ips())).filter(|all| !all.is_empty())?;
        Some((
            context.kernel.clone(),
            sandbox.ns()?,
            endpoint.ifname.clone(),
            addresses,
        ))
    };
    boxed::spawn(async move {
        for _ in 0..count {
            let Some((kernel, ns, link, addresses)) = find() else {
                return;
            };
            if let Err(error) = kernel.announce(&ns, link, addresses).await {
                tracing::debug!(%ns, %error, "cannot announce a new address");
            }
            drop(kernel);
            tokio::time::sleep(interval).await;
        }
    });
}

/// Makes the container send a packet from its address `own` to another one of the subnet. Bridges and neighbours learn from
/// the ARP request or neighbour solicitation that this needs.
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
    let send = move || {
        let socket = UdpSocket::bind((own, 0))?;
        path_probe::mark_as_probe(&socket, other)?;
        socket.send_to(&[], (other, DISCARD))
    };
    match context.run_in(ns, send).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::debug!(container, %error, "cannot announce a new address"),
        Err(error) => tracing::debug!(container, %error, "cannot announce a new address"),
    }
}
