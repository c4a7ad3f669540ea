//! Turns Docker's networks into Pontoon's.

use std::net::IpAddr;

use anyhow::{Context as _, Result};
use cnm::model::{Network, Pool, Scope, is_predefined};
use engine_types::network::{IPAM, IPAMConfig};

use crate::docker::{self, Subnet};
use crate::inventory::{self, Inventory};
use crate::roots::Roots;

pub fn dockers(roots: &Roots) -> Result<Vec<Network>> {
    docker::networks(&roots.docker)?
        .iter()
        .map(convert)
        .collect()
}

/// The names that Docker's networks give their bridges.
pub fn bridge_names(roots: &Roots) -> Result<Vec<String>> {
    let mut networks = docker::networks(&roots.docker)?;
    // The bridge of the default network may be the user's own (`--bridge`).
    networks.retain(|network| network.name != "bridge");
    let name =
        |mut network: docker::Network| network.options.remove("com.docker.network.bridge.name");
    Ok(networks.into_iter().filter_map(name).collect())
}

/// The networks that belong into an inventory.
pub fn listed(networks: &[Network]) -> Vec<inventory::Network> {
    let is_listed =
        |network: &&Network| network.scope != Scope::Swarm && !is_predefined(&network.name);
    networks.iter().filter(is_listed).map(summary).collect()
}

fn summary(network: &Network) -> inventory::Network {
    inventory::Network {
        id: network.id.clone(),
        name: network.name.clone(),
        driver: network.driver.clone(),
        ipam_driver: network.ipam.driver.clone(),
        subnets: network
            .pools
            .iter()
            .map(|pool| pool.subnet.trunc())
            .collect(),
    }
}

/// Stores the networks in place of those that they clash with, which the plan has found unused.
pub fn import(roots: &Roots, moving: &Inventory) -> Result<()> {
    let mut new = dockers(roots)?;
    new.retain(|network| network.name == "bridge" || moving.network(&network.id).is_some());
    // The default bridge keeps its subnet, unless the daemon's settings ask for another one.
    for bridge in new.iter_mut().filter(|network| network.name == "bridge") {
        bridge.ipam.config = None;
    }
    let stored = cnm::import::stored(&roots.networks())?;
    let is_replaced = |old: &&Network| {
        let old = summary(old);
        old.name == "bridge" || moving.networks.iter().any(|new| new.clashes_with(&old))
    };
    let old: Vec<_> = stored
        .iter()
        .filter(is_replaced)
        .map(|network| network.id.as_str())
        .collect();
    Ok(cnm::import::replace(&roots.networks(), &old, &new)?)
}

fn convert(docker: &docker::Network) -> Result<Network> {
    let is_plugins = !matches!(docker.ipam_type.as_str(), "" | "default");
    let address = |text: &str| text.split('/').next()?.parse::<IpAddr>().ok();
    let pool = |found: &Subnet| {
        let subnet = found.pool.parse().ok()?;
        let requested = docker
            .requested
            .iter()
            .find(|r| r.pool.parse() == Ok(subnet));
        let aux = found.aux_addresses.iter().flatten();
        Some(Pool {
            subnet,
            range: requested.and_then(|r| r.sub_pool.parse().ok()),
            gateway: address(&found.gateway),
            aux: aux
                .filter_map(|(name, ip)| Some((name.clone(), address(ip)?)))
                .collect(),
            vni: None,
            id: is_plugins.then(|| found.id.clone()),
        })
    };
    let pools: Option<_> = docker.subnets.iter().map(pool).collect();
    // Since Docker 29, a subnet such as 0.0.0.0/24 asks only for a size.
    let is_chosen = |r: &&Subnet| address(&r.pool).is_some_and(|ip| !ip.is_unspecified());
    let requested = docker.requested.iter().filter(is_chosen);
    let requested = requested.map(|r| IPAMConfig {
        subnet: r.pool.as_str().into(),
        ip_range: r.sub_pool.as_str().into(),
        gateway: r.gateway.as_str().into(),
        auxiliary_addresses: r.aux_addresses.as_ref().map(|aux| {
            let aux = aux.iter();
            aux.map(|(name, ip)| (name.clone(), ip.as_str().into()))
                .collect()
        }),
    });
    Ok(Network {
        id: docker.id.clone(),
        name: docker.name.clone(),
        driver: docker.driver.clone(),
        created: docker.created.clone(),
        internal: docker.internal,
        attachable: docker.attachable,
        config_only: docker.config_only,
        config_from: docker.config_from.clone(),
        enable_ipv4: docker.enable_ipv4.unwrap_or(true),
        enable_ipv6: docker.enable_ipv6,
        options: docker.options.clone(),
        labels: docker.labels.clone().unwrap_or_default(),
        ipam: IPAM {
            driver: if is_plugins {
                &docker.ipam_type
            } else {
                "default"
            }
            .to_owned(),
            options: docker.ipam_options.clone(),
            config: Some(requested.collect()),
        },
        pools: pools
            .with_context(|| format!("Docker's network {} has an invalid subnet", docker.name))?,
        address_space: if is_plugins {
            docker.addr_space.clone()
        } else {
            String::new()
        },
        ..Network::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subnet_that_was_requested_by_size_moves_as_it_was_allocated() {
        let subnet = |pool: &str| {
            vec![Subnet {
                pool: pool.into(),
                ..Subnet::default()
            }]
        };
        let network = convert(&docker::Network {
            requested: subnet("0.0.0.0/24"),
            subnets: subnet("172.19.0.0/24"),
            ..docker::Network::default()
        })
        .unwrap();
        assert_eq!(network.pools[0].subnet.to_string(), "172.19.0.0/24");
        assert!(network.ipam.config.unwrap().is_empty());
    }
}
