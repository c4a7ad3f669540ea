use std::collections::BTreeSet;

use ipnet::IpNet;
use netstate::{OwnerRows, Row};

use crate::model::Sandbox;
use crate::state::State;

/// Rows that lead to destinations behind peers. They are empty while this host has no endpoint on the network, and for
/// destinations that are on this host.
pub(crate) fn peer_rows(state: &State, network: &str, destinations: &[IpNet]) -> Vec<OwnerRows> {
    if destinations.is_empty() {
        return Vec::new();
    }
    let local = state.endpoints_on(network).flat_map(|(_, e)| e.ips());
    let local: BTreeSet<IpNet> = local.map(IpNet::from).collect();
    let rows = |to: &IpNet| match local.is_empty() || local.contains(to) {
        true => None,
        false => rows_to(state, network, *to),
    };
    let owner = |to: &IpNet| match to.prefix_len() == to.max_prefix_len() {
        true => format!("peer/{network}/{}", to.addr()),
        false => format!("peer/{network}/{to}"),
    };
    destinations
        .iter()
        .map(|to| (owner(to), rows(to).unwrap_or_default()))
        .collect()
}

fn rows_to(state: &State, id: &str, destination: IpNet) -> Option<Vec<Row>> {
    let network = state.network(id).ok()?;
    let peer = state.peer_for(id, destination)?;
    let tunnels = state.tunnel_driver(network)?;
    Some(tunnels.peer_rows(network, peer, &destination, &state.host))
}

/// Rows of peers that may change when a sandbox joins or leaves these networks: those of all peers if it is the first or last
/// endpoint on this host, otherwise those that have the endpoint's address.
pub(crate) fn changed_peer_rows(
    state: &State,
    networks: &[String],
    before: Option<&Sandbox>,
    after: Option<&Sandbox>,
) -> Vec<OwnerRows> {
    let mut changes = Vec::new();
    for network in networks {
        let on = |sandbox: Option<&Sandbox>| sandbox.and_then(|s| s.endpoint_on(network)).cloned();
        let (old, new) = (on(before), on(after));
        if old.is_some() == new.is_some() {
            continue;
        }
        let endpoints = old.into_iter().chain(new);
        let moved = endpoints.flat_map(|e| e.ips()).map(IpNet::from);
        let destinations = match state.endpoints_on(network).nth(1) {
            None => state.destinations(network),
            Some(_) => moved
                .filter(|to| state.peer_for(network, *to).is_some())
                .collect(),
        };
        changes.extend(peer_rows(state, network, &destinations));
    }
    changes
}
