//! Tells network plugins about networks, and requests their subnets from IPAM plugins.

use std::net::IpAddr;

use engine_types::network::IPAMConfig;
use engine_types::{Error, ErrorKind, Result};
use ipnet::IpNet;

use super::lookup::network_plugin;
use super::replay::informed_ipam;
use crate::context::Context;
use crate::model::{Network, Pool, Scope};
use crate::plugin_interface::{AddressRequest, GivenPool, IpamPlugin, PoolRequest, Purpose};

const MAX_UNWANTED_POOLS: usize = 64;

/// Returns for IPv4 and IPv6 whether the network's plugin needs no gateway address.
pub(crate) async fn skips_gateway(context: &Context, network: &Network) -> Result<(bool, bool)> {
    match network_plugin(context, network).await? {
        Some(plugin) => plugin.skips_gateway(network).await,
        None => Ok((false, false)),
    }
}

/// Tells the plugin about a new network, which has its subnets.
pub(crate) async fn create_network(context: &Context, network: &mut Network) -> Result<()> {
    let Some(plugin) = network_plugin(context, network).await? else {
        return Ok(());
    };
    network.plugin_spans_hosts = network.scope == Scope::Swarm && plugin.is_multi_host();
    plugin.create_network(network).await
}

/// Tells the plugin that a network is removed. Succeeds if the plugin is disabled, or no longer installed.
pub(crate) async fn delete_network(context: &Context, network: &Network) -> Result<()> {
    match network_plugin(context, network).await {
        Ok(Some(plugin)) => plugin.delete_network(&network.id).await,
        Ok(None) => Ok(()),
        Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Conflict) => {
            tracing::warn!(network = %network.name, %error, "removing a network whose plugin is disabled or not installed");
            Ok(())
        }
        Err(error) => Err(error),
    }
}

/// Requests pools, gateways and reserved addresses for a network. On failure `network` has what the plugin gave until then.
/// `skip_gateway` says for IPv4 and IPv6 whether the network needs no gateway address. `avoid` has the subnets that this host reaches
/// otherwise.
pub(crate) async fn request_pools(
    context: &Context,
    network: &mut Network,
    avoid: &[IpNet],
    skip_gateway: (bool, bool),
) -> Result<()> {
    let Some(ipam) = informed_ipam(context, network).await? else {
        return Ok(());
    };
    let ipam = ipam.plugin;
    network.address_space = ipam.address_space(network.plugin_scope()).await?;
    let configs = network.ipam.config.clone().unwrap_or_default();
    for (v6, enabled, skip) in [
        (false, network.enable_ipv4, skip_gateway.0),
        (true, network.enable_ipv6, skip_gateway.1),
    ] {
        let of_family = |c: &&IPAMConfig| c.subnet.is_of_family(v6);
        let mut wanted: Vec<_> = configs.iter().filter(of_family).cloned().collect();
        if wanted.is_empty() {
            wanted.push(IPAMConfig::default());
        }
        for config in wanted.iter().filter(|_| enabled) {
            request_pool(network, ipam.as_ref(), config, avoid, v6, skip).await?;
        }
    }
    Ok(())
}

async fn request_pool(
    network: &mut Network,
    ipam: &dyn IpamPlugin,
    config: &IPAMConfig,
    avoid: &[IpNet],
    v6: bool,
    skip_gateway: bool,
) -> Result<()> {
    let request = PoolRequest {
        address_space: &network.address_space,
        options: network.ipam.options.as_ref(),
        subnet: &config.subnet.to_string(),
        range: &config.ip_range.to_string(),
        v6,
    };
    let given = if request.subnet.is_empty() && network.plugin_scope() == Scope::Local {
        request_free_pool(ipam, request, avoid).await?
    } else {
        ipam.request_pool(request).await?
    };
    let subnet = given.subnet;
    let fault = fault(network, &subnet, v6);
    network.pools.push(Pool {
        subnet,
        range: config.ip_range.get(),
        gateway: None,
        aux: Default::default(),
        vni: None,
        id: Some(given.id.clone()),
    });
    let driver = network.ipam.driver.clone();
    if let Some(why) = fault {
        return Err(Error::system(format!(
            "ipam driver {driver} gave the pool {subnet}, {why}"
        )));
    }
    let check = |address: IpAddr| match subnet.contains(&address) {
        true => Ok(address),
        false => Err(Error::system(format!(
            "ipam driver {driver} gave the address {address}, which is not in its pool {subnet}"
        ))),
    };
    let request = |wanted: Option<IpAddr>, purpose| AddressRequest {
        pool: &given.id,
        wanted,
        purpose,
    };
    let chosen = config.gateway.get();
    let gateway = match given.gateway.filter(|_| chosen.is_none()) {
        Some(gateway) => Some(check(gateway)?),
        None if chosen.is_none() && skip_gateway => None,
        None => {
            let failed =
                |e: Error| e.context(format!("failed to allocate gateway ({})", config.gateway));
            let request = request(chosen, Purpose::Gateway);
            let gateway = ipam.request_address(request).await.map_err(failed)?;
            Some(check(gateway.addr())?)
        }
    };
    let mut aux = Vec::new();
    for (name, wanted) in config.auxiliary_addresses.iter().flatten() {
        let failed = |e: Error| {
            e.context(format!(
                "failed to allocate secondary ip address ({name}:{wanted})"
            ))
        };
        let request = request(wanted.get(), Purpose::Reserved);
        let address = ipam.request_address(request).await.map_err(failed)?;
        aux.push((name.clone(), check(address.addr())?));
    }
    if let Some(pool) = network.pools.last_mut() {
        pool.gateway = gateway;
        pool.aux = aux.into_iter().collect();
    }
    Ok(())
}

/// Asks again while the plugin chooses a subnet to `avoid`. Those are released at the end, so that it does not repeat them. A
/// plugin that insists gets its way.
async fn request_free_pool(
    ipam: &dyn IpamPlugin,
    request: PoolRequest<'_>,
    avoid: &[IpNet],
) -> Result<GivenPool> {
    let mut unwanted = Vec::new();
    let mut given = ipam.request_pool(request.clone()).await;
    while let Ok(pool) = &given
        // The pool of all addresses stands for a plugin that has no subnets.
        && pool.subnet.prefix_len() > 0
        && avoid.iter().any(|other| overlap(other, &pool.subnet))
        && !unwanted.contains(&pool.id)
        && unwanted.len() < MAX_UNWANTED_POOLS
    {
        unwanted.push(pool.id.clone());
        given = ipam.request_pool(request.clone()).await;
    }
    if let Ok(pool) = &given {
        unwanted.retain(|id| *id != pool.id);
    }
    for id in unwanted {
        if let Err(error) = ipam.release_pool(&id).await {
            tracing::warn!(pool = id, %error, "cannot return an address pool to its plugin");
        }
    }
    given
}

fn overlap(a: &IpNet, b: &IpNet) -> bool {
    a.contains(&b.addr()) || b.contains(&a.addr())
}

/// Returns what is wrong with a pool that a plugin gave.
fn fault(network: &Network, subnet: &IpNet, v6: bool) -> Option<String> {
    if subnet.addr().is_ipv6() != v6 {
        return Some(format!("which is not IPv{}", if v6 { 6 } else { 4 }));
    }
    let mut others = network.pools.iter();
    let other = others.find(|other| overlap(&other.subnet, subnet))?;
    Some(format!("which overlaps with {}", other.subnet))
}

/// Returns a network's pools to the plugin that gave them.
pub(crate) async fn release_pools(context: &Context, network: &Network) {
    return_pools(context, network).await;
    context.replays.told.lock().remove(&network.id);
}

async fn return_pools(context: &Context, network: &Network) {
    let given: Vec<_> = network.pools.iter().filter(|p| p.id.is_some()).collect();
    if given.is_empty() {
        return;
    }
    let warn = |error: &Error| {
        tracing::warn!(network = %network.name, ipam = %network.ipam.driver, %error, "cannot return an address pool to its plugin");
    };
    let ipam = match informed_ipam(context, network).await {
        Ok(Some(ipam)) => ipam,
        Ok(None) => return,
        Err(error) => return warn(&error),
    };
    for pool in given {
        let id = ipam.pool_id(pool);
        let mut released = Ok(());
        for address in pool.gateway.iter().chain(pool.aux.values()) {
            released = released.and(ipam.plugin.release_address(id, *address).await);
        }
        if let Err(error) = released.and(ipam.plugin.release_pool(id).await) {
            warn(&error);
        }
    }
}
