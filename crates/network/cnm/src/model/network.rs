use std::collections::BTreeMap;
use std::net::IpAddr;

use engine_types::network::IPAM;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The bridge that gives containers of overlay networks a default route, and connects the host's ports to the routing mesh.
pub const GATEWAY_BRIDGE: &str = "docker_gwbridge";

/// Names of the driver options (`-o`) that are read outside of the drivers as well.
pub mod option {
    pub const ANNOUNCEMENTS: &str = "com.docker.network.advertise_addr_nmsgs";
    pub const ANNOUNCEMENT_INTERVAL: &str = "com.docker.network.advertise_addr_ms";
    pub const ENABLE_IPV4: &str = "com.docker.network.enable_ipv4";
    pub const ENABLE_IPV6: &str = "com.docker.network.enable_ipv6";
    pub const ENCRYPTED: &str = "encrypted";
    pub const MTU: &str = "com.docker.network.driver.mtu";
    /// Pontoon's own: broadcasts and multicasts reach the containers on all hosts.
    pub const MULTICAST: &str = "pontoon.multicast";
    /// Pontoon's own: an alias leaves out containers that are starting or unhealthy, unless all are.
    pub const PREFER_HEALTHY: &str = "pontoon.prefer-healthy";
}

/// How far a network reaches, as `docker network ls` shows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    #[default]
    Local,
    /// Reaches other hosts without a swarm, by means of its driver.
    Global,
    Swarm,
}

impl Scope {
    const ALL: [Self; 3] = [Self::Local, Self::Global, Self::Swarm];

    pub(crate) fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|scope| scope.as_str() == text)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Global => "global",
            Self::Swarm => "swarm",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Network {
    /// 64 hex digits; a swarm's networks have 25 characters.
    pub id: String,
    pub name: String,
    pub driver: String,
    /// RFC 3339
    pub created: String,
    pub scope: Scope,
    pub internal: bool,
    pub attachable: bool,
    pub ingress: bool,
    /// Only settings for other networks to copy (`--config-only`): it has no subnets and no endpoints.
    pub config_only: bool,
    pub config_from: String,
    pub enable_ipv4: bool,
    pub enable_ipv6: bool,
    pub options: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// The IPAM settings as the user wrote them. `pools` has the subnets that resulted.
    pub ipam: IPAM,
    pub pools: Vec<Pool>,
    /// UDP port of the swarm's data path.
    pub vxlan_port: u16,
    /// Whether hosts send tunnelled packets to each other by IPv6, whose headers leave less room.
    pub tunnel_v6: bool,
    /// Address space of the IPAM plugin that the subnets are from.
    pub address_space: String,
    /// A swarm's managers allocate the addresses, although the network has a plugin.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_global_plugin: bool,
    /// The plugin of a swarm's network connects the hosts, so that names apply to all of them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub plugin_spans_hosts: bool,
}

impl disk::json::Record for Network {
    const FORMAT: u32 = 1;
}

/// A subnet of a network.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Pool {
    pub subnet: IpNet,
    /// Part of the subnet that containers' addresses are allocated from.
    pub range: Option<IpNet>,
    pub gateway: Option<IpAddr>,
    /// Reserved addresses by name (`--aux-address`).
    #[serde(default)]
    pub aux: BTreeMap<String, IpAddr>,
    /// VXLAN network identifier.
    #[serde(default)]
    pub vni: Option<u32>,
    /// The pool's id at the IPAM plugin.
    #[serde(default)]
    pub id: Option<String>,
}

impl Pool {
    /// The gateway of containers' default routes. It can be another machine, which Docker's users name as an auxiliary address.
    pub fn default_gateway(&self) -> Option<IpAddr> {
        let name = match self.subnet {
            IpNet::V4(_) => "DefaultGatewayIPv4",
            IpNet::V6(_) => "DefaultGatewayIPv6",
        };
        self.aux.get(name).copied().or(self.gateway)
    }
}

impl Network {
    /// Completes a network of another engine, which tells a plugin neither its name nor where its subnets are from.
    pub(crate) fn into_host_side(mut self) -> Self {
        self.name.clone_from(&self.id);
        self.ipam.driver = "default".into();
        self
    }

    /// Finds the pool that contains `address`, and its position.
    pub fn pool_of(&self, address: &IpAddr) -> Option<(usize, &Pool)> {
        let mut pools = self.pools.iter().enumerate();
        pools.find(|(_, pool)| pool.subnet.contains(address))
    }

    pub fn option(&self, key: &str) -> Option<&str> {
        self.options.get(key).map(String::as_str)
    }

    pub fn is_predefined(&self) -> bool {
        is_predefined(&self.name)
    }

    /// Whether it only leads from the outside to containers, and back. Its containers are not each other's peers.
    pub(crate) fn is_transit(&self) -> bool {
        self.ingress || self.name == GATEWAY_BRIDGE
    }

    pub(crate) fn border(&self) -> policy::Border {
        let pools = self.pools.iter().filter(|_| !self.is_transit());
        policy::Border {
            subnets: pools.clone().map(|pool| pool.subnet).collect(),
            gateways: pools
                .flat_map(|pool| pool.gateway.into_iter().chain(pool.default_gateway()))
                .collect(),
        }
    }

    /// The scope that its plugin has declared.
    pub(crate) fn plugin_scope(&self) -> Scope {
        match self.scope {
            Scope::Swarm if self.has_global_plugin => Scope::Global,
            Scope::Swarm => Scope::Local,
            scope => scope,
        }
    }

    /// Whether this host requests the network's addresses from a plugin.
    pub fn has_ipam_plugin(&self) -> bool {
        !self.config_only
            && !self.has_global_plugin
            && !matches!(self.ipam.driver.as_str(), "default" | "null")
    }
}

/// Whether this is the name of a network that always exists: `bridge`, `host` or `none`.
pub fn is_predefined(name: &str) -> bool {
    matches!(name, "bridge" | "host" | "none" | "default")
}
