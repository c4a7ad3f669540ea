//! Converts a control plane's description of a network to this host's model.

use std::collections::BTreeMap;

use engine_types::network::{ConfigReference, CreateOptions, IPAM, IPAMConfig, Inspect};

use super::inspect::{VXLAN_IDS, inspect};
use crate::control_plane::SharedNetwork;
use crate::model::{Network, Pool, Scope};

impl SharedNetwork {
    /// The network as `docker network inspect` shows it, for `ControlPlane::list`.
    pub fn inspect(&self, scope: Scope) -> Inspect {
        inspect(&managed_network(self.clone(), scope, false))
    }
}

/// A network whose addresses the control plane allocates.
pub(crate) fn managed_network(shared: SharedNetwork, scope: Scope, tunnel_v6: bool) -> Network {
    let pools = shared.subnets.into_iter().map(|subnet| Pool {
        subnet: subnet.subnet.trunc(),
        range: None,
        gateway: subnet.gateway,
        aux: BTreeMap::new(),
        vni: Some(subnet.vni).filter(|vni| *vni > 0),
        chosen: true,
        id: None,
    });
    let pools: Vec<Pool> = pools.collect();
    let config = |pool: &Pool| IPAMConfig {
        subnet: pool.subnet.to_string(),
        gateway: pool.gateway.map(|g| g.to_string()).unwrap_or_default(),
        ..IPAMConfig::default()
    };
    let mut options = shared.options;
    // The pools have the VXLAN identifiers.
    options.remove(VXLAN_IDS);
    Network {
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
        ipam: IPAM {
            driver: "default".into(),
            options: None,
            config: Some(pools.iter().map(config).collect()),
        },
        pools,
        vxlan_port: shared.vxlan_port,
        tunnel_v6,
        ..Network::default()
    }
}

/// Options for a shared network that each node creates itself.
pub(crate) fn per_node_options(shared: SharedNetwork) -> CreateOptions {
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
            ..IPAM::default()
        }),
        config_from: Some(ConfigReference {
            network: shared.config_from,
        }),
        ..CreateOptions::default()
    }
}
