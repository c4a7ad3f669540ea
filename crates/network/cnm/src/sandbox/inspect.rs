//! A container's connections and ports, as `docker inspect` shows them.

use std::collections::BTreeMap;

use engine_types::PortMap;
use engine_types::container::PortBinding;
use engine_types::network::EndpointSettings;
use ipnet::IpNet;

use crate::model::{Endpoint, Network};
use crate::state::State;

/// The container's endpoint settings by network name. After two meshes have merged, two of its
/// networks may have one name on this host: the second gets the beginning of its id behind it.
pub(crate) fn endpoints(state: &State, container: &str) -> BTreeMap<String, EndpointSettings> {
    let sandbox = state.sandboxes.get(container).into_iter();
    let endpoints = sandbox.flat_map(|sandbox| &sandbox.endpoints);
    let mut by_name = BTreeMap::new();
    for endpoint in endpoints.filter(|e| !e.is_gateway) {
        let Ok(network) = state.network(&endpoint.network) else {
            continue;
        };
        let mut name = network.name.clone();
        if by_name.contains_key(&name) {
            name = format!("{name}-{:.8}", network.id);
        }
        by_name.insert(name, settings(state, network, endpoint));
    }
    by_name
}

/// The host ports by container port (`80/tcp`).
pub(crate) fn ports(state: &State, container: &str) -> PortMap {
    let mut ports = BTreeMap::<_, Option<Vec<_>>>::new();
    let sandbox = state.sandboxes.get(container).into_iter();
    let mappings = sandbox.flat_map(|sandbox| {
        let joined = sandbox.endpoints.iter().filter_map(|e| e.joined.as_ref());
        sandbox.mappings.iter().chain(joined.flat_map(|j| &j.ports))
    });
    for mapping in mappings {
        for (i, target) in (0..).zip(mapping.target..=mapping.last_target()) {
            let host_port = mapping.host_port.map(|first| first.saturating_add(i));
            let bindings = ports.entry(format!("{target}/{}", mapping.protocol));
            bindings
                .or_default()
                .get_or_insert_default()
                .push(PortBinding {
                    host_ip: mapping.host_ip.into(),
                    host_port: host_port.map_or_default(|p| p.to_string()),
                });
        }
    }
    ports.into_iter().collect()
}

/// The user's settings, completed with what was allocated.
fn settings(state: &State, network: &Network, endpoint: &Endpoint) -> EndpointSettings {
    // Docker shows gateways only if the network itself gives a default route: not for overlays and internal networks.
    let hops = match state.driver(network) {
        Ok(driver) if state.routes_outside(network, endpoint) => {
            driver.next_hops(network, endpoint)
        }
        _ => Vec::new(),
    };
    let gateway = |v6: bool| hops.iter().copied().find(|hop| hop.is_ipv6() == v6).into();
    let ip = |a: Option<IpNet>| a.map(|a| a.addr()).into();
    let prefix = |a: Option<IpNet>| a.map_or_default(|a| i64::from(a.prefix_len()));
    EndpointSettings {
        mac_address: endpoint.known_mac().into(),
        network_id: endpoint.network.clone(),
        endpoint_id: endpoint.id.clone(),
        gateway: gateway(false),
        ip_address: ip(endpoint.ipv4),
        ip_prefix_len: prefix(endpoint.ipv4),
        ipv6_gateway: gateway(true),
        global_ipv6_address: ip(endpoint.ipv6),
        global_ipv6_prefix_len: prefix(endpoint.ipv6),
        dns_names: (!network.is_predefined()).then(|| endpoint.names.clone()),
        ..endpoint.settings.clone()
    }
}
