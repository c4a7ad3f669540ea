//! The route from a sandbox to an address, for a diagnosis.

use std::collections::BTreeSet;
use std::net::IpAddr;

use explain::{Destination, Route};
use netstate::{Link, Ns, Row};

use super::peers::peer_rows;
use super::rows::network_rows;
use super::sandbox::sandbox_rows;
use crate::model::{Network, Sandbox};
use crate::state::{ServiceKey, State};

/// Finds the route by the network that the address is on, or else by the one that gives the default route. `None` without
/// either.
pub(crate) fn route(state: &State, source: &Sandbox, to: IpAddr) -> Option<Route> {
    let on_network = source.endpoints.iter().find_map(|endpoint| {
        let network = state.network(&endpoint.network).ok()?;
        network.pool_of(&to)?;
        Some((endpoint, network))
    });
    let is_inside = on_network.is_some();
    let (from, network) = on_network.or_else(|| state.gateway_of(source, to.is_ipv6()))?;
    let service = first_backend(state, network, to);
    let (address, backends) = match &service {
        Some(backend) => (backend.address, Some(backend.count)),
        None => (to, None),
    };
    let mut owners = sandbox_rows(state, source);
    owners.extend([network_rows(state, network)]);
    owners.extend(peer_rows(state, &network.id, &[address.into()]));
    let mut local = state.endpoints_on(&network.id);
    let holder = local.find(|(_, endpoint)| endpoint.has(&address));
    if let Some((sandbox, _)) = holder {
        owners.extend(sandbox_rows(state, sandbox));
    }
    let is_gateway = network.pools.iter().any(|p| p.gateway == Some(address));
    let destination = match (holder, state.peer_at(&network.id, address)) {
        _ if !is_inside => Destination::Outside,
        (Some((sandbox, _)), _) => Destination::Local(sandbox.spec.name().into()),
        (None, Some(peer)) => Destination::Remote(peer.clone()),
        (None, None) if is_gateway => Destination::Gateway,
        (None, None) => Destination::Unknown,
    };
    let lost_by = [Some((source, from)), holder]
        .into_iter()
        .flatten()
        .find(|(_, endpoint)| state.lost_endpoints.contains(&endpoint.id));
    let service_rows = service.into_iter().flat_map(|backend| backend.rows);
    let tunnels = state.tunnel_driver(network);
    let rows = owners.into_values().flatten().chain(service_rows);
    let rows: BTreeSet<Row> = rows.collect();
    // The rows of an endpoint with published ports isolate it by rules instead of the flag.
    let unpublished = state
        .driver(network)
        .ok()?
        .endpoint_rows(network, from, &source.ns()?);
    let veth = from.veth();
    let is_isolated = |row: &Row| match row {
        Row::Link(Link { name, port, .. }) => *name == veth && port.isolated,
        _ => false,
    };
    let encrypting = tunnels.and_then(|driver| {
        let own = driver.encrypting_devices(network).map(|devices| devices.ns);
        state.host.vtep_ns.clone().or(own)
    });
    let sockets = encrypting.clone().unwrap_or(Ns::Host);
    Some(Route {
        isolated: unpublished.iter().any(is_isolated),
        network: network.name.clone(),
        driver: network.driver.clone(),
        multi_host: state.is_on_demand(network),
        encrypted: encrypting.is_some(),
        from: from.addresses().collect(),
        to: destination,
        lost_by: lost_by.map(|(sandbox, _)| sandbox.spec.name().into()),
        address,
        backends,
        fast_path: tunnels.map(|driver| driver.fast_path(network, &state.host).map(|()| sockets)),
        rows,
    })
}

struct Backend {
    address: IpAddr,
    /// Number of backends of the service.
    count: usize,
    /// Rows that lead to the service, if the kernel should have them.
    rows: Vec<Row>,
}

/// The first backend of the service whose own address this is.
fn first_backend(state: &State, network: &Network, address: IpAddr) -> Option<Backend> {
    let local = state.local_tasks(&network.id);
    let service = state.service_at(&network.id, &local, address)?;
    let first = *service.backends.keys().next()?;
    let owner = ServiceKey::Address(address).owner(&network.id);
    let entry = state.networks.get(&network.id)?;
    let driver = state.tunnel_driver(network);
    let driver = driver.filter(|_| entry.services.has_rows(&owner));
    let rows = driver.map(|d| d.service_rows(network, &service, &state.host));
    Some(Backend {
        address: first,
        count: service.backends.len(),
        rows: rows.unwrap_or_default(),
    })
}
