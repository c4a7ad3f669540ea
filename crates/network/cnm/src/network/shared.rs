//! Shared networks: from a request to a control plane's description, and from that to this host's
//! model.

use std::collections::BTreeMap;

use engine_types::network::{ConfigReference, CreateOptions, IPAM, IPAMConfig, Inspect};
use engine_types::{Error, Result, Time};
use ipam::{Policy, Request, SubnetRequest, Taken, plan_network, vxlan};

use super::inspect::inspect;
use crate::control_plane::{SharedNetwork, Subnet};
use crate::model::{Network, Pool, Scope};

impl SharedNetwork {
    /// Plans a new network beside the `existing` ones.
    pub fn plan<'a>(
        id: &str,
        name: &str,
        options: CreateOptions,
        existing: impl Iterator<Item = &'a Self>,
        policy: &Policy,
    ) -> Result<Self> {
        let mut taken = Taken::default();
        for subnet in existing.flat_map(|network| &network.subnets) {
            taken.subnets.push(subnet.subnet);
            taken.vnis.insert(subnet.vni);
        }
        let ipam = options.ipam.unwrap_or_default();
        let configs = ipam.config.unwrap_or_default();
        // The planner takes text, as a swarm's managers store it.
        let texts = Vec::from_iter(configs.iter().map(|config| {
            let reserved = config.auxiliary_addresses.iter().flatten();
            let reserved =
                BTreeMap::from_iter(reserved.map(|(name, ip)| (name.clone(), ip.to_string())));
            (
                config.subnet.to_string(),
                config.ip_range.to_string(),
                config.gateway.to_string(),
                reserved,
            )
        }));
        let subnets = texts
            .iter()
            .map(|(subnet, range, gateway, reserved)| SubnetRequest {
                subnet,
                range,
                gateway,
                reserved: Some(reserved),
            });
        let request = Request {
            ipam_driver: &ipam.driver,
            ipv4: options.enable_ipv4.unwrap_or(true),
            ipv6: options.enable_ipv6.unwrap_or(false),
            subnets: subnets.collect(),
            options: options.options.as_ref(),
        };
        let plan = plan_network(&request, &taken, policy).map_err(|error| match error {
            ipam::Error::Overlap => Error::forbidden(error),
            _ => Error::invalid(error),
        })?;
        let described = plan.subnets.iter().map(|planned| {
            let subnet = Subnet {
                subnet: planned.subnet,
                gateway: Some(planned.gateway),
                vni: planned.vni.unwrap_or(0),
            };
            let config = ipam_config(&subnet, planned.requested.and_then(|n| configs.get(n)));
            (subnet, config)
        });
        let (subnets, ipam) = described.unzip();
        Ok(Self {
            id: id.to_owned(),
            name: name.to_owned(),
            driver: options.driver,
            created: Time::now().0,
            internal: options.internal,
            attachable: options.attachable,
            enable_ipv6: request.ipv6,
            labels: options.labels.unwrap_or_default(),
            options: options.options.unwrap_or_default(),
            subnets,
            ipam,
            vxlan_port: vxlan::DEFAULT_PORT,
            ..Self::default()
        })
    }

    /// The network as `docker network inspect` shows it, for `ControlPlane::list`.
    pub fn inspect(&self, scope: Scope) -> Inspect {
        inspect(&managed_network(self.clone(), scope, false))
    }
}

/// Completes the user's settings for a subnet, if there are any.
fn ipam_config(subnet: &Subnet, given: Option<&IPAMConfig>) -> IPAMConfig {
    IPAMConfig {
        subnet: subnet.subnet.trunc().into(),
        gateway: subnet.gateway.into(),
        ..given.cloned().unwrap_or_default()
    }
}

/// A network whose addresses the control plane allocates.
pub(crate) fn managed_network(shared: SharedNetwork, scope: Scope, tunnel_v6: bool) -> Network {
    let pools = shared.subnets.iter().map(|subnet| Pool {
        subnet: subnet.subnet.trunc(),
        range: None,
        gateway: subnet.gateway,
        aux: BTreeMap::new(),
        vni: Some(subnet.vni).filter(|vni| *vni > 0),
        id: None,
    });
    let pools: Vec<Pool> = pools.collect();
    let config = |subnet: &Subnet| {
        let is_given = |config: &&IPAMConfig| config.subnet.get() == Some(subnet.subnet);
        ipam_config(subnet, shared.ipam.iter().find(is_given))
    };
    let ipam = IPAM {
        config: Some(shared.subnets.iter().map(config).collect()),
        ..ipam_driver(&shared)
    };
    let is_overlay = shared.driver == "overlay";
    let mut options = shared.options;
    if is_overlay {
        // The pools have the VXLAN identifiers.
        options.remove(vxlan::IDS_OPTION);
    }
    Network {
        has_global_plugin: scope == Scope::Swarm && (!is_overlay || shared.ipam_plugin.is_some()),
        id: shared.id,
        name: shared.name,
        driver: shared.driver,
        created: shared.created,
        scope,
        internal: shared.internal,
        attachable: shared.attachable,
        ingress: shared.ingress,
        enable_ipv4: pools.iter().any(|pool| pool.subnet.addr().is_ipv4()),
        enable_ipv6: shared.enable_ipv6,
        options,
        labels: shared.labels,
        ipam,
        pools,
        vxlan_port: shared.vxlan_port,
        tunnel_v6,
        ..Network::default()
    }
}

/// Returns IPAM settings without subnets.
fn ipam_driver(shared: &SharedNetwork) -> IPAM {
    let (driver, options) = shared.ipam_plugin.clone().unzip();
    IPAM {
        driver: driver.unwrap_or_else(|| "default".into()),
        options,
        config: None,
    }
}

/// Options for a shared network that each node creates itself.
pub(crate) fn per_node_options(shared: SharedNetwork) -> CreateOptions {
    let ipam = ipam_driver(&shared);
    CreateOptions {
        driver: shared.driver,
        scope: Scope::Swarm.as_str().into(),
        internal: shared.internal,
        attachable: shared.attachable,
        enable_ipv6: Some(shared.enable_ipv6),
        options: Some(shared.options),
        labels: Some(shared.labels),
        ipam: Some(IPAM {
            config: Some(shared.ipam),
            ..ipam
        }),
        config_from: Some(ConfigReference {
            network: shared.config_from,
        }),
        ..CreateOptions::default()
    }
}
