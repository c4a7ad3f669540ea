//! Reads the stored state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine_types::{Result, id};
use netstate::KernelNetwork;
use peers::{NameRecord, News, RemoteEndpoint};

use super::tunnels::has_bridge_netfilter;
use crate::config::Config;
use crate::driver::Host;
use crate::host_name::host_name;
use crate::model::{Network, Role, Sandbox};
use crate::ports::Ports;
use crate::state::{Drivers, IngressPorts, Networks, State};
use crate::store::{
    HOST_ID, IDENTITIES, NAMES, PEERS, REFUSING, Records, SANDBOXES, VTEP, warn_if_delayed,
};

pub(super) fn load_state(
    config: &Config,
    store: &Records,
    drivers: Drivers,
    ports: Arc<Ports>,
    kernel: &dyn KernelNetwork,
) -> Result<State> {
    let mut state = State {
        drivers,
        host: Host {
            firewall: config.firewall.clone(),
            vtep: store.all(VTEP)?.pop().map(|(_, vtep)| vtep),
            tunnel_source: None,
            vpn: None,
            vtep_ns: None,
            socket_balancing: kernel.has_socket_balancing(),
            // All rules on that hook write to the frame.
            egress_chains: kernel.has_egress_chains() && !kernel.unsupported().payload_writes,
            unsupported: kernel.unsupported(),
            bridge_chains: kernel.has_bridge_chains(),
            bridge_netfilter: has_bridge_netfilter(),
            fast_path: match (config.fast_path, kernel.has_fast_path()) {
                (false, _) => Err("the daemon runs with --fast-path=off"),
                (true, false) => Err("this kernel cannot attach eBPF programs to links"),
                (true, true) => Ok(()),
            },
            disabled_offload: None,
            kernel_esp: false,
            docker_esp: config.docker_esp,
            default_binding: config.default_binding,
            ingress_binding: config.ingress_binding,
            port_relay: config.port_relay.is_some(),
            is_plugin: config.plugin_table.is_some(),
        },
        zone: config.zone().to_owned(),
        hostname: host_name(),
        filtering: BTreeMap::new(),
        service_labels: BTreeMap::new(),
        networks: Networks::default(),
        sandboxes: BTreeMap::new(),
        nodes: BTreeSet::new(),
        path_mtus: BTreeMap::new(),
        remote: BTreeMap::new(),
        with_routed_clients: BTreeSet::new(),
        lost_endpoints: BTreeSet::new(),
        pools: default_pools(config, store)?,
        ports,
        ingress_ports: IngressPorts::default(),
        resolvers: imbl::OrdMap::new(),
        host_gateway: config.host_gateway.clone(),
    };
    for stored in store.networks()? {
        let Some(network) = stored.network() else {
            continue;
        };
        state
            .drivers
            .add_plugin_driver(&network.driver, network.plugin_scope());
        for pool in state.claimed_pools(network) {
            if let Err(error) = state.claim_pool(network, pool) {
                tracing::warn!(network = %network.name, subnet = %pool.subnet, %error, "cannot reserve the subnet of a stored network");
            }
        }
        state.networks.apply(stored);
    }
    for (container, sandbox) in store.all::<Sandbox>(SANDBOXES)? {
        if is_lost(&state, &sandbox, kernel) {
            warn_if_delayed(store.set::<Sandbox>(SANDBOXES, &container, None));
            continue;
        }
        for endpoint in &sandbox.endpoints {
            state.claim_stored(endpoint);
        }
        state.sandboxes.insert(container, sandbox);
    }
    load_remote(&mut state, store)?;
    let (_, refusing): (_, Vec<(String, _)>) = store.all(REFUSING)?.pop().unwrap_or_default();
    for (network, addresses) in refusing {
        if let Some(services) = state.networks.services_mut(&network) {
            services.refusing = addresses;
        }
    }
    for network in Vec::from_iter(state.networks.keys().cloned()) {
        state.refresh_zone(&network);
    }
    Ok(state)
}

/// Stores the news of the time without a daemon, so that restoring does not take the kernel back. Peers that are gone stay until an
/// exchange removes them, which also resets their connections.
pub(super) fn store_missed(store: &Records, news: Vec<News>) -> Result<()> {
    let mut peers = BTreeMap::new();
    let mut names = BTreeMap::new();
    let mut identities = BTreeMap::new();
    let mut complete = BTreeSet::new();
    for one in &news {
        let key = |network, endpoint| format!("{network}/{endpoint}");
        match one {
            News::RemoteEndpoint {
                network,
                endpoint,
                peer: Some(peer),
            } => {
                peers.insert(key(network, endpoint), Some(peer));
            }
            News::Names {
                network,
                endpoint,
                record,
            } => {
                names.insert(key(network, endpoint), record.as_deref());
            }
            News::Identity {
                network,
                endpoint,
                identity,
            } => {
                identities.insert(key(network, endpoint), identity.as_deref());
            }
            News::Complete { network, .. } => {
                complete.insert(network.as_str());
            }
            _ => {}
        }
    }
    if !complete.is_empty() {
        for (key, _) in store.all::<NameRecord>(NAMES)? {
            if key
                .split_once('/')
                .is_some_and(|(network, _)| complete.contains(network))
            {
                names.entry(key).or_default();
            }
        }
    }
    warn_if_delayed(store.set_many(PEERS, peers));
    warn_if_delayed(store.set_many(NAMES, names));
    warn_if_delayed(store.set_many(IDENTITIES, identities));
    Ok(())
}

/// Reads endpoints on other hosts, so that running containers can reach them before those hosts announce them again. Deletes
/// those on networks that no container of this host uses.
fn load_remote(state: &mut State, store: &Records) -> Result<()> {
    let networks = state.networks.keys().filter(|id| state.is_in_use(id));
    let in_use: BTreeSet<String> = networks.cloned().collect();
    let in_use = |key: &str| {
        let (network, endpoint) = key.split_once('/')?;
        Some((in_use.get(network)?, endpoint.to_owned()))
    };
    let mut unused = BTreeSet::new();
    for (key, peer) in store.all::<RemoteEndpoint>(PEERS)? {
        match in_use(&key) {
            Some((network, endpoint)) => {
                state
                    .remote
                    .entry(network.clone())
                    .or_default()
                    .peers
                    .set(endpoint, Some(peer));
            }
            None => drop(unused.insert(key)),
        }
    }
    for (key, record) in store.all::<NameRecord>(NAMES)? {
        match in_use(&key) {
            Some((network, endpoint)) => drop(state.set_names(network, &endpoint, Some(record))),
            None => drop(unused.insert(key)),
        }
    }
    for (key, identity) in store.all(IDENTITIES)? {
        match in_use(&key) {
            Some((network, endpoint)) => {
                state.set_identity(network, &endpoint, Some(identity));
            }
            None => drop(unused.insert(key)),
        }
    }
    store.forget_remote(Vec::from_iter(unused));
    Ok(())
}

/// Whether the host has been rebooted since the sandbox was created, so that nothing of it is left in the kernel. If a plugin
/// knows the sandbox, it is kept until the plugin has been told.
fn is_lost(state: &State, sandbox: &Sandbox, kernel: &dyn KernelNetwork) -> bool {
    // A namespace that cannot be looked for may be there.
    let exists = |ns| kernel.netns_path(&ns).try_exists().unwrap_or(true);
    if sandbox.spec.role == Role::Host {
        return !state
            .own_networks(sandbox)
            .filter_map(|network| state.filtered_ns(network))
            .any(exists);
    }
    let has_plugin =
        |network: &Network| state.has_driver_plugin(network) || network.has_ipam_plugin();
    let networks = sandbox.endpoints.iter().map(|e| state.network(&e.network));
    !sandbox.ns().is_none_or(exists) && !networks.flatten().any(has_plugin)
}

/// The pools that networks without a chosen subnet use. IPv6 subnets are from a prefix of this host's own, unless the
/// administrator has configured others.
fn default_pools(config: &Config, store: &Records) -> Result<ipam::Pools> {
    let configured = &config.default_address_pools;
    let mut pools = match configured.is_empty() {
        true => ipam::Pools::local(),
        false => ipam::Pools::new(configured.clone()),
    };
    if !configured.iter().any(|pool| pool.base.addr().is_ipv6()) {
        pools.add_default(ipam::DefaultPool::unique_local(&host_id(store)?));
    }
    Ok(pools)
}

/// A random id of this host, which is stored.
fn host_id(store: &Records) -> Result<String> {
    if let Some((_, id)) = store.all(HOST_ID)?.pop() {
        return Ok(id);
    }
    let id = id::random()?;
    store.set(HOST_ID, "", Some(&id))?;
    Ok(id)
}
