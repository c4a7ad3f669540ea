//! Works out the settings of a new network.

use cnm::SharedNetwork;
use cnm::model::option::{ENCRYPTED, MTU, MULTICAST};
use engine_types::network::CreateOptions;
use engine_types::{Result, id};
use ipam::{DefaultPool, Policy, vxlan};
use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};

use crate::address::VXLAN_PORT;
use crate::records::Records;

/// Prefix length of subnets that the user has not chosen: enough for each of a hundred hosts to have a part.
const SUBNET_SIZE: u8 = 20;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Request {
    pub name: String,
    pub options: CreateOptions,
    /// Subnets that the administrator excludes.
    pub avoid: Vec<IpNet>,
    /// The routes of the host on which the user creates the network.
    pub routes: Vec<IpNet>,
}

impl Request {
    /// `mtu` is that of the tunnel between hosts.
    pub fn plan(&self, records: &Records, mtu: u32) -> Result<SharedNetwork> {
        let id = id::random()?;
        let all = DefaultPool {
            size: SUBNET_SIZE,
            ..DefaultPool::swarm()
        };
        // Hosts that are separated should choose differently, so the searches begin at random places.
        let base = Ipv4Net::new_assert([10, rand::random(), 0, 0].into(), 16).into();
        let anywhere = DefaultPool { base, ..all };
        let mut host_networks = [cnm::routes(), self.routes.clone()].concat();
        let endpoints = records.members().flat_map(|(_, host)| &host.endpoints);
        host_networks.extend(endpoints.map(|endpoint| IpNet::from(endpoint.ip())));
        let policy = Policy {
            pools: &[anywhere, all, DefaultPool::unique_local(&id)],
            avoid: &self.avoid,
            host_networks: &host_networks,
            first_vni: rand::random_range(vxlan::VNIS),
        };
        let existing = records.live_networks().map(|(_, record)| &record.network);
        let mut network =
            SharedNetwork::plan(&id, &self.name, self.options.clone(), existing, &policy)?;
        network.vxlan_port = VXLAN_PORT;
        // Everything between the hosts of a mesh is encrypted.
        network.options.remove(ENCRYPTED);
        for (key, value) in [(MTU, mtu.to_string()), (MULTICAST, "true".to_owned())] {
            network.options.entry(key.to_owned()).or_insert(value);
        }
        Ok(network)
    }
}

#[cfg(test)]
mod tests {
    use engine_types::network::{IPAM, IPAMConfig};

    use super::*;

    fn create(subnets: &[&str], ipv6: bool, records: &Records) -> Result<SharedNetwork> {
        let config = |subnet: &&str| IPAMConfig {
            subnet: (*subnet).into(),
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
        Request {
            name: "net".into(),
            options,
            ..Request::default()
        }
        .plan(records, 1400)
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
        let mut member = crate::member::Member::new(crate::address::HostId(1), Records::default());
        member.add_network(network, &[crate::address::HostId(1)]);
        let error = create(&["10.9.0.0/16"], false, member.records()).unwrap_err();
        assert!(error.message.contains("overlaps"), "{error}");
    }
}
