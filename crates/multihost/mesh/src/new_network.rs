//! Works out the settings of a new network: subnets, gateways and VXLAN identifier.

use std::collections::BTreeSet;

use cnm::{SharedNetwork, Subnet};
use engine_types::network::{CreateOptions, IPAMConfig};
use engine_types::{Error, Result, Time, id};
use ipam::{DefaultPool, Pools};
use ipnet::IpNet;

use crate::address::VXLAN_PORT;
use crate::records::Records;

const MTU: &str = "com.docker.network.driver.mtu";
const ENCRYPTED: &str = "encrypted";
const MULTICAST: &str = "pontoon.multicast";
/// Prefix length of subnets that the user has not chosen: enough for each of a hundred hosts to have a part.
const SUBNET_SIZE: u8 = 20;

/// `avoid`: subnets that the host uses for something else. `mtu`: that of the tunnel between hosts.
pub fn new_network(
    name: &str,
    options: CreateOptions,
    records: &Records,
    avoid: &[IpNet],
    mtu: u32,
) -> Result<SharedNetwork> {
    let ipam = options.ipam.unwrap_or_default();
    if !matches!(ipam.driver.as_str(), "" | "default") {
        return Err(Error::invalid(format!(
            "network {name}: hosts of a mesh divide the addresses among themselves, without IPAM driver {}",
            ipam.driver
        )));
    }
    let id = id::random()?;
    let mut pools = pools(records, &id);
    let mut configs = ipam.config.unwrap_or_default();
    configs.retain(|config| !config.subnet.is_empty());
    let ipv4 = options.enable_ipv4.unwrap_or(true);
    let ipv6 = options.enable_ipv6.unwrap_or(false);
    let subnet = |config: &IPAMConfig| config.subnet.parse::<IpNet>().map_err(Error::invalid);
    for config in &configs {
        pools.claim(subnet(config)?).map_err(Error::forbidden)?;
    }
    for (v6, enabled) in [(false, ipv4), (true, ipv6)] {
        let is_given = configs
            .iter()
            .any(|config| config.subnet.contains(':') == v6);
        if enabled && !is_given {
            let free = pools.take_default(v6, avoid).map_err(Error::invalid)?;
            configs.push(IPAMConfig {
                subnet: free.to_string(),
                ..IPAMConfig::default()
            });
        }
        configs.retain(|config| enabled || config.subnet.contains(':') != v6);
    }
    configs.sort_by_key(|config| config.subnet.contains(':'));
    let mut subnets = Vec::new();
    for config in &mut configs {
        let subnet = subnet(config)?.trunc();
        let gateway = match config.gateway.as_str() {
            "" => subnet.hosts().next(),
            given => given.parse().ok(),
        };
        config.subnet = subnet.to_string();
        config.gateway = gateway
            .map(|gateway| gateway.to_string())
            .unwrap_or_default();
        subnets.push(Subnet {
            subnet,
            gateway,
            vni: 0,
        });
    }
    if let Some(first) = subnets.first_mut() {
        first.vni = free_vni(records);
    }
    let mut driver_options = options.options.unwrap_or_default();
    // Everything between the hosts of a mesh is encrypted.
    driver_options.remove(ENCRYPTED);
    for (key, value) in [(MTU, mtu.to_string()), (MULTICAST, "true".to_owned())] {
        driver_options.entry(key.to_owned()).or_insert(value);
    }
    Ok(SharedNetwork {
        id,
        name: name.to_owned(),
        driver: options.driver,
        created: Time::now().0,
        internal: options.internal,
        attachable: options.attachable,
        enable_ipv6: ipv6,
        labels: options.labels.unwrap_or_default(),
        options: driver_options,
        subnets,
        ipam: configs,
        vxlan_port: VXLAN_PORT,
        ..SharedNetwork::default()
    })
}

/// Hosts that are separated should choose different subnets, so the search begins at a random place.
fn pools(records: &Records, id: &str) -> Pools {
    let swarm = DefaultPool::swarm();
    let all = DefaultPool {
        size: SUBNET_SIZE,
        ..swarm
    };
    let anywhere = IpNet::new([10, rand::random(), 0, 0].into(), 16);
    let anywhere = anywhere.map(|base| DefaultPool { base, ..all });
    let v6 = DefaultPool::unique_local(id);
    let mut pools = Pools::new(anywhere.into_iter().chain([all, v6]).collect());
    let subnets = records
        .live_networks()
        .flat_map(|(_, n)| &n.network.subnets);
    for subnet in subnets {
        // Networks of hosts that were separated may overlap.
        let _ = pools.claim(subnet.subnet);
    }
    pools
}

fn free_vni(records: &Records) -> u32 {
    let subnets = records.networks.values().flat_map(|n| &n.network.subnets);
    let taken: BTreeSet<u32> = subnets.map(|subnet| subnet.vni).collect();
    loop {
        let vni = rand::random_range(4096..1 << 24);
        if !taken.contains(&vni) {
            return vni;
        }
    }
}

#[cfg(test)]
mod tests {
    use engine_types::network::IPAM;

    use super::*;

    fn create(subnets: &[&str], ipv6: bool, records: &Records) -> Result<SharedNetwork> {
        let config = |subnet: &&str| IPAMConfig {
            subnet: (*subnet).to_owned(),
            ..IPAMConfig::default()
        };
        let options = CreateOptions {
            driver: "overlay".into(),
            enable_ipv6: Some(ipv6),
            ipam: Some(IPAM {
                config: Some(subnets.iter().map(config).collect()),
                ..IPAM::default()
            }),
            ..CreateOptions::default()
        };
        new_network("net", options, records, &[], 1400)
    }

    #[test]
    fn missing_settings_are_completed() {
        let network = create(&[], true, &Records::default()).unwrap();
        let sizes = network
            .subnets
            .iter()
            .map(|subnet| subnet.subnet.prefix_len());
        assert_eq!(sizes.collect::<Vec<_>>(), [SUBNET_SIZE, 64]);
        assert!(
            network
                .subnets
                .iter()
                .all(|subnet| subnet.gateway.is_some())
        );
        assert_eq!(network.options[MTU], "1400");
        let network = create(&["10.9.0.0/24"], false, &Records::default()).unwrap();
        assert_eq!(network.ipam[0].gateway, "10.9.0.1");
    }

    #[test]
    fn subnets_of_a_mesh_do_not_overlap() {
        let network = create(&["10.9.0.0/24"], false, &Records::default()).unwrap();
        let mut member = crate::member::Member::new(crate::host_id::HostId(1), Records::default());
        member.add_network(network, &[crate::host_id::HostId(1)]);
        let error = create(&["10.9.0.0/16"], false, member.records()).unwrap_err();
        assert!(error.message.contains("overlaps"), "{error}");
    }
}
