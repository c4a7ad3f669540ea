//! Announces new addresses. They may have belonged to another container or host a moment ago.

use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;

use ipnet::IpNet;
use netstate::Ns;

use crate::context::Context;
use crate::model::{Announcements, Network, follows_from_address};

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

/// Tells this host's containers of peers whose MAC address does not follow from their IP address. The caches of these
/// containers may have that of the former owner, and a peer's own announcements reach other hosts only with multicast.
pub(crate) async fn announce_peers(context: &Context, network: &str, destinations: &[IpNet]) {
    for destination in destinations {
        let address = destination.addr();
        let find = || {
            let state = context.state();
            let mac = state.peer_for(network, *destination)?.mac;
            let is_local = || {
                state
                    .endpoints_on(network)
                    .any(|(_, own)| own.has(&address))
            };
            if follows_from_address(mac) || is_local() {
                return None;
            }
            let network = state.network(network).ok()?;
            let hosts = state.driver(network).ok()?.hosts()?;
            Some((mac, hosts.bridge_to(network, address)?))
        };
        let Some((mac, (ns, bridge))) = find() else {
            continue;
        };
        let send = move || netstate::announce_for(&bridge, Some(mac), &[address]);
        let sent = context.run_in(&ns, send).await;
        if !matches!(sent, Ok(Ok(()))) {
            tracing::debug!(%address, ?sent, "cannot announce a peer's address");
        }
    }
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
