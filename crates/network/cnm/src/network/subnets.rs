use engine_types::{Error, Result};
use ipnet::IpNet;

use crate::driver::Gateway;
use crate::model::Network;
use crate::state::{State, choose_gateways};

/// Gives a network its subnets and gateways and lets its driver check it. Subnets from an IPAM plugin are there already.
/// `avoid` has subnets that must not be used, and `skip_gateway` says for IPv4 and IPv6 whether a network plugin needs no
/// gateway address.
pub(crate) fn allocate_subnets(
    state: &mut State,
    network: &mut Network,
    avoid: &[IpNet],
    skip_gateway: (bool, bool),
) -> Result<()> {
    if network.config_only {
        return Ok(());
    }
    let capability = state.driver(network)?.capability();
    let has_driver_plugin = state.has_driver_plugin(network);
    if capability.addresses {
        // On a parent link, containers can get their addresses elsewhere, as by DHCP.
        if !network.enable_ipv4 && !network.enable_ipv6 && !state.has_parent_link(network) {
            return Err(Error::invalid("IPv4 or IPv6 must be enabled"));
        }
        let has_no_ipam = has_driver_plugin && network.ipam.driver == "null";
        if !network.has_ipam_plugin() && !has_no_ipam {
            state.take_pools(network, avoid)?;
        }
    }
    let driver = state.driver(network)?;
    if matches!(driver.gateway(network), Gateway::Own | Gateway::Router) {
        let skip = |skip, v6| skip || !driver.needs_gateway_address(network, v6);
        let skip = (skip(skip_gateway.0, false), skip(skip_gateway.1, true));
        choose_gateways(network, skip)?;
    }
    if driver.gateway(network) == Gateway::Router && state.has_parent_link(network) {
        reserve_first_addresses(network);
    }
    check_reserved(state, network)?;
    network.announcements()?;
    state.check_policy(network, false)?;
    validate(state, network)
}

/// Keeps containers off the first address of a LAN whose gateway is unknown, because many routers have that address.
fn reserve_first_addresses(network: &mut Network) {
    for pool in &mut network.pools {
        // An IPAM plugin decides itself which addresses are free.
        if pool.gateway.is_none()
            && pool.id.is_none()
            && let Some(first) = pool.subnet.hosts().nth(1)
        {
            pool.aux.entry("router".into()).or_insert(first);
        }
    }
}

/// Fails if a container on another network with the same subnet has the address of a gateway, or an auxiliary one.
fn check_reserved(state: &State, network: &Network) -> Result<()> {
    let others = state.sharing_subnet(network);
    let endpoints = others
        .iter()
        .flat_map(|other| state.endpoints_on(&other.network.id));
    for ip in endpoints.flat_map(|(_, endpoint)| endpoint.ips()) {
        let purpose = match network.pool_of(&ip) {
            Some((_, pool)) if pool.gateway == Some(ip) => "gateway",
            Some((_, pool)) if pool.aux.values().any(|aux| *aux == ip) => "secondary ip address",
            _ => continue,
        };
        return Err(Error::forbidden(format!(
            "failed to allocate {purpose} ({ip}): Address already in use"
        )));
    }
    Ok(())
}

/// Lets the driver check a network, also against its other ones.
pub(crate) fn validate(state: &State, network: &Network) -> Result<()> {
    if network.config_only {
        return Ok(());
    }
    let is_same_kind =
        |n: &&Network| n.driver == network.driver && !n.config_only && n.id != network.id;
    let others: Vec<_> = state.all_networks().filter(is_same_kind).collect();
    state.driver(network)?.validate(network, &others)
}
