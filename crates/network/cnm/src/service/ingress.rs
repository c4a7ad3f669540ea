//! The routing mesh on this host: sockets that reserve its ports, connection tracking, and the proxy for PROXY headers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use netstate::{ConntrackFilter, GoneAddresses, Ns};

use crate::context::Context;
use crate::model::{INGRESS_SANDBOX, Network, Sandbox, Scope};
use crate::ports::open_all;
use crate::sandbox::ports::update_port_relay;
use crate::state::{PortRange, State};
use crate::userland_proxy::MAX_SERVICE_PORTS;

const ANY: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    IpAddr::V6(Ipv6Addr::UNSPECIFIED),
];

/// Updates the routing mesh after services on these networks have changed. `new_ports` are the host's ports that now lead into it.
pub(crate) async fn update_ingress(
    context: &Context,
    networks: &[String],
    new_ports: Vec<PortRange>,
) {
    redirect_udp(context, &new_ports).await;
    if !new_ports.is_empty() {
        warn_of_unrelayed_ports(&context.state());
    }
    for port in new_ports {
        reserve(context, port).await;
    }
    let is_about_ingress = {
        let state = context.state();
        let is_ingress = |n: &String| state.network(n).is_ok_and(|n| n.ingress);
        networks.iter().any(is_ingress)
    };
    if is_about_ingress {
        let needed = context.state().needs_proxy();
        keep_proxy(context, needed).await;
        if let Err(error) = update_port_relay(context, INGRESS_SANDBOX).await {
            tracing::error!(%error, "cannot update the services' ports for IPv6 clients: trying again");
            for network in networks {
                context.retry_later(network, &[]);
            }
        }
    }
}

fn warn_of_unrelayed_ports(state: &State) {
    if state
        .ingress_sandbox()
        .is_some_and(Sandbox::relays_ipv6_clients)
        && let Some(first_left_out) = state.ingress_ports.tcp().nth(MAX_SERVICE_PORTS)
    {
        tracing::warn!(
            first_left_out,
            "IPv6 clients reach only {MAX_SERVICE_PORTS} ports of services: give the ingress network IPv6"
        );
    }
}

/// Deletes connection tracking entries of UDP ports, so that clients that keep sending reach the routing mesh.
/// Flows that have a task stay: after a restart of the daemon, all ports count as new.
async fn redirect_udp(context: &Context, ports: &[PortRange]) {
    let udp = ports.iter().filter(|(protocol, ..)| protocol == "udp");
    let filters = udp.flat_map(|(_, first, last)| {
        ANY.map(|any| ConntrackFilter::UntranslatedUdpPorts(any, *first, *last))
    });
    let filters: Vec<_> = filters.collect();
    if !filters.is_empty() {
        end_ingress_connections(context, filters.clone()).await;
        end_connections(context, Ns::Host, filters).await;
    }
}

/// Reserves ports on the host. As with Docker, the routing mesh takes precedence over another program that has a port already.
async fn reserve(context: &Context, port: PortRange) {
    // If the routing mesh has only IPv6, a program may still use the port with IPv4.
    let at = {
        let state = context.state();
        let inside = state.ingress_sandbox().and_then(|s| s.endpoints.first());
        ANY[usize::from(inside.is_some_and(|e| e.ipv4.is_none()))]
    };
    let (protocol, first, last) = port.clone();
    let open = move || open_all(&protocol, at, first, last);
    let sockets = match context.run_in(&Ns::Host, open).await {
        Ok(Ok(sockets)) => sockets,
        Ok(Err((taken, error))) => {
            tracing::warn!(port = taken, %error, "a service's published port is in use by another program, which gets no more connections");
            Vec::new()
        }
        Err(error) => {
            tracing::warn!(port = first, %error, "cannot reserve a service's published port");
            Vec::new()
        }
    };
    context.state().ingress_ports.hold(&port, sockets);
}

/// Resets the connections that were balanced to addresses which no longer exist, so that their clients connect to other tasks.
pub(crate) async fn end_connections_to(context: &Context, network: &str, gone: &[IpAddr]) {
    let Ok(network) = context.state().network(network).cloned() else {
        return;
    };
    if network.ingress {
        let filters = gone.iter().copied().map(ConntrackFilter::Address);
        return end_ingress_connections(context, filters.collect()).await;
    }
    let Some(gone) = unclaimed(&context.state(), &network, gone) else {
        return;
    };
    if let Err(error) = context.kernel.reset_service_flows(gone).await {
        tracing::warn!(%error, "connections to a task that is gone may hang");
    }
}

/// Leaves out the addresses that an endpoint has again. Returns `None` if this host balances nothing on the network.
fn unclaimed(state: &State, network: &Network, gone: &[IpAddr]) -> Option<GoneAddresses> {
    if network.scope != Scope::Swarm || !state.is_in_use(&network.id) {
        return None;
    }
    let (router, _) = state
        .tunnel_driver(network)?
        .tunnel_devices(network)
        .pop()?;
    Some(GoneAddresses {
        addresses: gone
            .iter()
            .copied()
            .filter(|address| state.peer_at(&network.id, *address).is_none())
            .collect(),
        networks: network.pools.iter().filter_map(|pool| pool.vni).collect(),
        router,
    })
}

async fn end_ingress_connections(context: &Context, filters: Vec<ConntrackFilter>) {
    let ns = context.state().ingress_sandbox().and_then(Sandbox::ns);
    if let Some(ns) = ns {
        end_connections(context, ns, filters).await;
    }
}

async fn end_connections(context: &Context, ns: Ns, filters: Vec<ConntrackFilter>) {
    if let Err(error) = context.kernel.delete_conntrack(ns, filters).await {
        tracing::debug!(%error, "cannot delete conntrack entries of the routing mesh");
    }
}

/// Starts or stops the process that adds PROXY headers to connections through the routing mesh.
pub(crate) async fn keep_proxy(context: &Context, needed: bool) {
    let ns = context.state().ingress_sandbox().and_then(Sandbox::ns);
    let sandbox = ns.map(|ns| context.kernel.netns_path(&ns));
    context.ingress.keep_proxy(sandbox, needed).await;
}
