//! Turns Docker's record of a network into ours.

use std::net::IpAddr;

use cnm::model::{Network, Pool};
use docker_data::Subnet;
use engine_types::network::{IPAM, IPAMConfig};
use engine_types::{Error, Result};

pub fn convert(docker: &docker_data::Network) -> Result<Network> {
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
            chosen: requested.is_some(),
            id: is_plugins.then(|| found.id.clone()),
        })
    };
    let pools: Option<_> = docker.subnets.iter().map(pool).collect();
    let requested = docker.requested.iter().filter(|r| !r.pool.is_empty());
    let requested = requested.map(|r| IPAMConfig {
        subnet: r.pool.clone(),
        ip_range: r.sub_pool.clone(),
        gateway: r.gateway.clone(),
        auxiliary_addresses: r.aux_addresses.clone(),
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
        pools: pools.ok_or_else(|| {
            Error::system(format!(
                "Docker's network {} has an invalid subnet",
                docker.name
            ))
        })?,
        address_space: if is_plugins {
            docker.addr_space.clone()
        } else {
            String::new()
        },
        ..Network::default()
    })
}
