//! Networks as `docker network ls` and `docker network inspect` show them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use engine_types::network::{
    ConfigReference, EndpointResource, IPAM, IPAMConfig, Inspect, ServiceInfo, SubnetStatus, Task,
};
use engine_types::{ErrorKind, Result, Time, reference};
use ipam::vxlan;
use peers::NameRecord;

use crate::context::Context;
use crate::model::{Endpoint, Network, Sandbox, Scope};
use crate::state::{State, unresolved};

/// Finds a network of this host or of a control plane, in any scope or in one. Full ids and names take precedence over
/// beginnings of ids.
pub(crate) async fn find(context: &Context, term: &str, scope: &str) -> Result<Inspect> {
    let mut all = visible_networks(context).await?;
    if scope == "swarm" {
        all.extend(swarm_placeholders(context).await?);
    }
    let is_name = all.iter().any(|n| n.name == term);
    let candidates = all.into_iter().filter(|n| {
        let is_exact = n.id == term || n.name == term;
        (scope.is_empty() || n.scope == scope) && (is_exact || !is_name)
    });
    reference::find(candidates, term, |n| &n.id, |n| n.name == term)
        .map_err(|why| unresolved(term, why))
}

/// This host's networks and, on a manager, all shared ones. Other nodes show the shared networks that they use, and so does one
/// whose control plane does not answer.
pub(crate) async fn visible_networks(context: &Context) -> Result<Vec<Inspect>> {
    let mut all = Vec::new();
    let mut managed_scopes = Vec::new();
    for (scope, plane) in context.control_planes() {
        if plane.is_manager() {
            let shared = match plane.list().await {
                Ok(shared) => shared.into_iter(),
                Err(error) if error.kind == ErrorKind::Unavailable => continue,
                Err(error) => return Err(error),
            };
            all.extend(shared.filter(|network| !is_placeholder(network)));
            managed_scopes.push(scope);
        }
    }
    let state = context.state();
    for network in state.all_networks() {
        let is_shared = state.is_shared(network);
        if is_shared && !network.ingress && !state.is_in_use(&network.id) {
            continue;
        }
        match all.iter_mut().find(|n| n.id == network.id) {
            Some(_) if state.is_managed(network) => {}
            // Each node has its own settings for this network.
            Some(known) => *known = inspect(network),
            // The network has been removed. It stays on this node until its last task here has ended.
            None if is_shared && managed_scopes.contains(&network.scope) => {}
            None => all.push(inspect(network)),
        }
    }
    for network in &mut all {
        network.containers.get_or_insert_default();
    }
    Ok(all)
}

/// The networks by which services name each node's own `bridge` or `host`. Docker's CLI looks for them before it creates a service.
async fn swarm_placeholders(context: &Context) -> Result<Vec<Inspect>> {
    let plane = context.control_plane(Scope::Swarm);
    let Some(plane) = plane.filter(|plane| plane.is_manager()) else {
        return Ok(Vec::new());
    };
    let mut networks = plane.list().await?;
    networks.retain(is_placeholder);
    Ok(networks)
}

fn is_placeholder(network: &Inspect) -> bool {
    let label = "com.docker.swarm.predefined";
    let labels = network.labels.as_ref();
    labels.is_some_and(|labels| labels.get(label).is_some_and(|value| value == "true"))
}

pub(crate) fn inspect(network: &Network) -> Inspect {
    let mut options = network.options.clone();
    let vnis = vxlan::format_ids(network.pools.iter().filter_map(|pool| pool.vni));
    if !vnis.is_empty() {
        options.insert(vxlan::IDS_OPTION.into(), vnis);
    }
    Inspect {
        name: network.name.clone(),
        id: network.id.clone(),
        created: Time(network.created.clone()),
        scope: network.scope.as_str().into(),
        driver: network.driver.clone(),
        enable_ipv4: network.enable_ipv4,
        enable_ipv6: network.enable_ipv6,
        ipam: IPAM {
            driver: network.ipam.driver.clone(),
            options: network.ipam.options.clone(),
            config: ipam_configs(network),
        },
        internal: network.internal,
        attachable: network.attachable,
        ingress: network.ingress,
        config_from: ConfigReference {
            network: network.config_from.clone(),
        },
        config_only: network.config_only,
        containers: Some(BTreeMap::new()),
        options: Some(options),
        labels: Some(network.labels.clone()),
        peers: None,
        services: None,
    }
}

/// The subnets as the user wrote them. For a family without any, those that were allocated.
fn ipam_configs(network: &Network) -> Option<Vec<IPAMConfig>> {
    let given = network.ipam.config.as_deref().unwrap_or_default();
    let mut shown = Vec::new();
    for v6 in [false, true] {
        let of_family = |c: &&IPAMConfig| c.subnet.is_of_family(v6);
        let written = given.iter().filter(of_family).cloned().map(|mut config| {
            if config.gateway.is_empty() {
                let mut pools = network.pools.iter();
                let pool = pools.find(|p| Some(p.subnet) == config.subnet.get());
                config.gateway = pool.and_then(|pool| pool.gateway).into();
            }
            config
        });
        let before = shown.len();
        shown.extend(written);
        if shown.len() == before {
            let pools = network.pools.iter();
            let pools = pools.filter(|p| p.subnet.addr().is_ipv6() == v6);
            shown.extend(pools.map(|pool| IPAMConfig {
                subnet: pool.subnet.into(),
                gateway: pool.gateway.into(),
                ..IPAMConfig::default()
            }));
        }
    }
    Some(shown).filter(|s| !s.is_empty())
}

/// Counts the addresses of each subnet: `used`, those of its settings, and those of the endpoints on all hosts.
pub(crate) fn address_use(
    state: &State,
    network: &Inspect,
    mut used: Vec<IpAddr>,
) -> BTreeMap<String, SubnetStatus> {
    let own = state
        .endpoints_on(&network.id)
        .flat_map(|(_, endpoint)| endpoint.addresses());
    let remote = state.remote.get(&network.id).into_iter();
    let remote = remote.flat_map(|remote| remote.peers.destinations().copied());
    used.extend(own.chain(remote).map(|address| address.addr()));
    let known = state.network(&network.id).ok();
    for other in known.into_iter().flat_map(|n| state.sharing_subnet(n)) {
        let endpoints = state.endpoints_on(&other.network.id);
        used.extend(endpoints.flat_map(|(_, endpoint)| endpoint.ips()));
        for pool in &other.network.pools {
            used.extend(pool.gateway.iter().chain(pool.aux.values()));
        }
    }
    let status = |config: &IPAMConfig| {
        let subnet = config.subnet.get()?;
        // The settings may have a subnet of a disabled family.
        if known.is_some_and(|known| known.pool_of(&subnet.addr()).is_none()) {
            return None;
        }
        let mut space = ipam::Addresses::new(subnet, config.ip_range.get());
        let fixed = config
            .auxiliary_addresses
            .iter()
            .flat_map(BTreeMap::values)
            .chain([&config.gateway]);
        for address in fixed.filter_map(|ip| ip.get()).chain(used.iter().copied()) {
            // It may be of another subnet, or be known twice.
            let _ = space.claim(address);
        }
        let [in_use, available] =
            [space.used(), space.available()].map(|n| n.try_into().unwrap_or(u64::MAX));
        Some((
            space.subnet().to_string(),
            SubnetStatus { in_use, available },
        ))
    };
    network
        .ipam
        .config
        .iter()
        .flatten()
        .filter_map(status)
        .collect()
}

/// This host's containers on a network, by id.
pub(crate) fn containers(state: &State, network: &str) -> BTreeMap<String, EndpointResource> {
    let endpoints = state.endpoints_on(network);
    endpoints
        .map(|(sandbox, endpoint)| {
            let container = sandbox.spec.container_id.clone();
            (container, resource(sandbox, endpoint))
        })
        .collect()
}

fn resource(sandbox: &Sandbox, endpoint: &Endpoint) -> EndpointResource {
    EndpointResource {
        name: match endpoint.is_gateway {
            true if sandbox.is_ingress() => format!("gateway_{}", sandbox.spec.container_id),
            true => format!("gateway_{:.12}", sandbox.id),
            false => sandbox.spec.name().into(),
        },
        endpoint_id: endpoint.id.clone(),
        mac_address: endpoint.known_mac().into(),
        ipv4_address: endpoint.ipv4.into(),
        ipv6_address: endpoint.ipv6.into(),
    }
}

/// Services that have tasks on a shared network, on any node. As in Docker, standalone containers are tasks of a service
/// without a name.
pub(crate) fn services(state: &State, network: &str) -> BTreeMap<String, ServiceInfo> {
    let mut services = BTreeMap::<String, ServiceInfo>::new();
    if !state
        .network(network)
        .is_ok_and(|n| n.scope == Scope::Swarm)
    {
        return services;
    }
    let mut add = |endpoint: &str, record: &NameRecord, host: String| {
        let service = services.entry(record.service.name.clone()).or_default();
        service.vip = record.service.virtual_ips().next().into();
        service.ports.get_or_insert_default();
        service.tasks.get_or_insert_default().push(Task {
            name: record.name.clone(),
            endpoint_id: endpoint.to_owned(),
            endpoint_ip: record.address.into(),
            info: Some([("Host IP".to_owned(), host)].into()),
        });
    };
    let own = state.host.vtep.map_or_default(|v| v.to_string());
    for (sandbox, endpoint) in state.endpoints_on(network) {
        if let Some(record) = state.name_record(sandbox, endpoint) {
            add(&endpoint.id, &record, own.clone());
        }
    }
    if let Some(remote) = state.remote.get(network) {
        for (endpoint, record) in remote.names() {
            let peer = remote.peers.get(endpoint);
            let host = peer.map_or_default(|p| p.vtep.to_string());
            add(endpoint, record, host);
        }
    }
    services
}
