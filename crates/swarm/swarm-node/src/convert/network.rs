//! Swarm networks.

use std::collections::BTreeMap;

use cnm::{SharedNetwork, Subnet};
use engine_types::address::Addr;
use engine_types::{Error, Result, network, swarm};
use ipam::vxlan;
use ipnet::IpNet;
use swarm_wire::pb;

use super::common::{annotations_json, driver_json, driver_pb, each, meta_json, time_json};

/// A network as the API shows it inside a task.
pub(super) fn network_json(n: &pb::Network) -> swarm::Network {
    let spec = n.spec.clone().unwrap_or_default();
    swarm::Network {
        id: n.id.clone(),
        meta: meta_json(n.meta.as_ref()),
        spec: swarm::NetworkSpec {
            annotations: annotations_json(spec.annotations.as_ref()),
            driver_configuration: driver_json(spec.driver_config.as_ref()),
            ipv6_enabled: spec.ipv6_enabled,
            internal: spec.internal,
            attachable: spec.attachable,
            ingress: spec.ingress,
            ipam_options: ipam_json(spec.ipam.as_ref()),
            config_from: config_from(&spec).map(|network| network::ConfigReference { network }),
            scope: "swarm".into(),
        },
        driver_state: driver_json(n.driver_state.as_ref()).unwrap_or_default(),
        ipam_options: ipam_json(n.ipam.as_ref()),
    }
}

fn ipam_json(ipam: Option<&pb::IpamOptions>) -> Option<swarm::IPAMOptions> {
    ipam.map(|ipam| swarm::IPAMOptions {
        driver: driver_json(ipam.driver.as_ref()).unwrap_or_default(),
        configs: each(&ipam.configs, |c| swarm::IPAMConfig {
            subnet: c.subnet.as_str().into(),
            range: c.range.as_str().into(),
            gateway: Addr::without_prefix(&c.gateway),
        }),
    })
}

fn config_json(config: &pb::IpamConfig) -> network::IPAMConfig {
    let reserved = config.reserved.iter();
    let reserved =
        BTreeMap::from_iter(reserved.map(|(name, ip)| (name.clone(), ip.as_str().into())));
    network::IPAMConfig {
        subnet: config.subnet.as_str().into(),
        ip_range: config.range.as_str().into(),
        // Managers write it with or without a prefix length.
        gateway: Addr::without_prefix(&config.gateway),
        auxiliary_addresses: Some(reserved).filter(|r| !r.is_empty()),
    }
}

/// A network as `docker network ls` and `inspect` show it on a manager.
pub fn inspect_json(n: &pb::Network) -> network::Inspect {
    let spec = n.spec.clone().unwrap_or_default();
    let config_from = config_from(&spec);
    let annotations = spec.annotations.unwrap_or_default();
    let state = n.driver_state.clone().unwrap_or_default();
    let driver = if state.name.is_empty() {
        spec.driver_config.unwrap_or_default().name
    } else {
        state.name
    };
    let ipam = n.ipam.clone().unwrap_or_default();
    let ipam_driver = ipam_driver(n);
    network::Inspect {
        name: annotations.name,
        id: n.id.clone(),
        created: time_json(n.meta.as_ref().and_then(|m| m.created_at.as_ref())),
        scope: "swarm".into(),
        driver: if driver.is_empty() {
            "overlay".into()
        } else {
            driver
        },
        enable_ipv4: !spec.ipv4_disabled,
        enable_ipv6: spec.ipv6_enabled,
        ipam: network::IPAM {
            driver: ipam_driver.name,
            options: Some(ipam_driver.options).filter(|options| !options.is_empty()),
            config: Some(ipam.configs.iter().map(config_json).collect()),
        },
        internal: spec.internal,
        attachable: spec.attachable,
        ingress: spec.ingress,
        config_from: network::ConfigReference {
            network: config_from.unwrap_or_default(),
        },
        options: Some(state.options),
        labels: Some(annotations.labels),
        ..Default::default()
    }
}

pub fn network_spec_pb(name: &str, options: network::CreateOptions) -> Result<pb::NetworkSpec> {
    let ipam = options.ipam.unwrap_or_default();
    let mut configs: Vec<_> = ipam
        .config
        .unwrap_or_default()
        .into_iter()
        .map(|c| pb::IpamConfig {
            family: (if c.subnet.is_of_family(true) {
                pb::ipam_config::AddressFamily::Ipv6
            } else {
                pb::ipam_config::AddressFamily::Ipv4
            })
            .into(),
            subnet: c.subnet.to_string(),
            range: c.ip_range.to_string(),
            gateway: c.gateway.to_string(),
            reserved: c
                .auxiliary_addresses
                .into_iter()
                .flatten()
                .map(|(name, ip)| (name, ip.to_string()))
                .collect(),
        })
        .collect();
    // IPv4 subnets first: the CLI sends them in any order.
    configs.sort_by_key(|c| c.family() == pb::ipam_config::AddressFamily::Ipv6);
    Ok(pb::NetworkSpec {
        annotations: Some(pb::Annotations {
            name: name.to_owned(),
            labels: options.labels.unwrap_or_default(),
            indices: Vec::new(),
        }),
        driver_config: driver_pb(Some(swarm::Driver {
            name: options.driver,
            options: options.options,
        })),
        ipv6_enabled: options.enable_ipv6.unwrap_or(false),
        internal: options.internal,
        ipam: Some(pb::IpamOptions {
            driver: Some(pb::Driver {
                // `docker stack deploy` sends no IPAM settings at all, and most libraries send them without a driver.
                name: match ipam.driver.as_str() {
                    "" => "default".into(),
                    _ => ipam.driver,
                },
                options: ipam.options.unwrap_or_default(),
            }),
            configs,
        }),
        attachable: options.attachable,
        ingress: options.ingress,
        config_from: options
            .config_from
            .filter(|from| !from.network.is_empty())
            .map(|from| pb::network_spec::ConfigFrom::Network(from.network)),
        ipv4_disabled: options.enable_ipv4 == Some(false),
    })
}

/// A network as a node needs it to create it locally. It is complete only after the allocator has given it subnets and VNIs.
pub fn swarm_network(n: &pb::Network, vxlan_port: u32) -> Result<SharedNetwork> {
    let spec = n.spec.clone().unwrap_or_default();
    let config_from = config_from(&spec);
    let annotations = spec.annotations.unwrap_or_default();
    let bad = |what: String| Error::invalid(format!("network {}: {what}", annotations.name));
    let state = n.driver_state.clone().unwrap_or_default();
    let vnis = state
        .options
        .get(vxlan::IDS_OPTION)
        .filter(|_| state.name == "overlay")
        .map_or("", String::as_str);
    let vnis = vxlan::parse_ids(vnis).map_err(|error| bad(error.to_string()))?;
    let configs = n.ipam.as_ref().map_or_default(|i| i.configs.as_slice());
    let mut subnets = Vec::new();
    for c in configs {
        let subnet: IpNet = c
            .subnet
            .parse()
            .map_err(|_| bad(format!("invalid subnet \"{}\"", c.subnet)))?;
        subnets.push(Subnet {
            subnet,
            gateway: Addr::without_prefix(&c.gateway).get(),
            vni: 0,
        });
    }
    // VNIs belong to the IPv4 subnets, or to the IPv6 subnets if there are no others. A subnet without a VNI uses the first one's.
    let has_v4 = subnets.iter().any(|s| s.subnet.addr().is_ipv4());
    let with_vni = subnets
        .iter_mut()
        .filter(|s| !has_v4 || s.subnet.addr().is_ipv4());
    for (subnet, vni) in with_vni.zip(vnis) {
        subnet.vni = vni;
    }
    let ipam_driver = ipam_driver(n);
    let has_ipam_plugin = !ipam_driver.name.eq_ignore_ascii_case("default");
    Ok(SharedNetwork {
        id: n.id.clone(),
        name: annotations.name,
        driver: if state.name.is_empty() {
            "overlay".into()
        } else {
            state.name
        },
        created: time_json(n.meta.as_ref().and_then(|m| m.created_at.as_ref()))
            .as_str()
            .to_owned(),
        internal: spec.internal,
        attachable: spec.attachable,
        ingress: spec.ingress,
        enable_ipv6: spec.ipv6_enabled,
        labels: annotations.labels,
        options: state.options.into_iter().collect::<BTreeMap<_, _>>(),
        subnets,
        config_from: config_from.unwrap_or_default(),
        ipam: configs.iter().map(config_json).collect(),
        ipam_plugin: has_ipam_plugin.then_some((ipam_driver.name, ipam_driver.options)),
        vxlan_port: u16::try_from(vxlan_port)
            .ok()
            .filter(|p| *p != 0)
            .unwrap_or(vxlan::DEFAULT_PORT),
    })
}

/// Reads the spec, because an allocated network names no IPAM driver if each node creates it.
fn ipam_driver(network: &pb::Network) -> pb::Driver {
    let ipam = network.spec.as_ref().and_then(|spec| spec.ipam.as_ref());
    let mut driver = ipam
        .and_then(|ipam| ipam.driver.clone())
        .unwrap_or_default();
    if driver.name.is_empty() {
        driver.name = "default".into();
    }
    driver
}

/// Whether this object only stands for each node's own `bridge` or `host`, so that services can name these networks.
pub fn is_placeholder(network: &pb::Network) -> bool {
    let annotations = network.spec.as_ref().and_then(|s| s.annotations.as_ref());
    let label = annotations.and_then(|a| a.labels.get("com.docker.swarm.predefined"));
    label.is_some_and(|value| value == "true")
}

/// The name of the network whose settings each node uses (`--config-from`).
fn config_from(spec: &pb::NetworkSpec) -> Option<String> {
    let pb::network_spec::ConfigFrom::Network(name) = spec.config_from.as_ref()?;
    Some(name.clone()).filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(subnets: &[&str], vnis: &str) -> pb::Network {
        let config = |subnet: &&str| pb::IpamConfig {
            subnet: (*subnet).to_owned(),
            ..Default::default()
        };
        pb::Network {
            ipam: Some(pb::IpamOptions {
                configs: subnets.iter().map(config).collect(),
                ..Default::default()
            }),
            driver_state: Some(pb::Driver {
                name: "overlay".into(),
                options: [(vxlan::IDS_OPTION.to_owned(), vnis.to_owned())].into(),
            }),
            ..Default::default()
        }
    }

    #[test]
    fn ipv4_subnets_have_the_vnis_if_there_are_any() {
        let (four, more, six, mix) = ("10.0.1.0/24", "10.0.2.0/24", "fd61::/64", "fd62::/64");
        for (subnets, vnis, expected) in [
            (&[four, more][..], "7,8", &[7, 8][..]),
            // Docker's managers keep the order in which the user gave the subnets.
            (&[six, four], "7", &[0, 7]),
            (&[four, more, six], "7", &[7, 0, 0]),
            (&[six, mix], "7", &[7, 0]),
        ] {
            let made = swarm_network(&network(subnets, vnis), 0).unwrap();
            let vnis: Vec<u32> = made.subnets.iter().map(|s| s.vni).collect();
            assert_eq!(vnis, expected, "{subnets:?}");
        }
    }

    #[test]
    fn ipam_driver_is_default_unless_given() {
        let named = |driver: &str| {
            Some(network::IPAM {
                driver: driver.into(),
                ..Default::default()
            })
        };
        for (ipam, expected) in [
            (None, "default"),
            (named(""), "default"),
            (named("mine"), "mine"),
        ] {
            let options = network::CreateOptions {
                ipam,
                ..Default::default()
            };
            let spec = network_spec_pb("n", options).unwrap();
            assert_eq!(spec.ipam.unwrap().driver.unwrap().name, expected);
        }
    }

    #[test]
    fn enable_ipv4_survives_conversion() {
        for given in [None, Some(true), Some(false)] {
            let options = network::CreateOptions {
                enable_ipv4: given,
                enable_ipv6: Some(true),
                ..Default::default()
            };
            let spec = Some(network_spec_pb("six", options).unwrap());
            let shown = inspect_json(&pb::Network {
                spec,
                ..Default::default()
            });
            assert_eq!(shown.enable_ipv4, given.unwrap_or(true));
        }
    }
}
