use std::net::IpAddr;

use engine_types::network::EndpointSettings;
use ipnet::IpNet;
use netstate::Mac;
use peers::ServiceBinding;
use serde::{Deserialize, Serialize};

use super::port::Mapping;

/// A sandbox's connection to a network.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Endpoint {
    /// 64 hex digits
    pub id: String,
    /// Id of the network.
    pub network: String,
    /// Interface name in the sandbox; empty for none.
    pub ifname: String,
    #[serde(with = "peers::mac_text")]
    pub mac: Mac,
    /// With the subnet's prefix length.
    pub ipv4: Option<IpNet>,
    pub ipv6: Option<IpNet>,
    /// The settings as the user wrote them.
    pub settings: EndpointSettings,
    pub service: Option<ServiceBinding>,
    /// Container name, aliases, short id and host name. PTR answers give the first.
    pub names: Vec<String>,
    /// Whether this endpoint is on `docker_gwbridge` because no other network of the sandbox gives it a default route.
    pub is_gateway: bool,
    /// Whether the control plane has allocated the address for this container and wants to know when it is free again.
    pub attached: bool,
    /// The answer of the plugin that drives the network; `None` until it has answered.
    #[serde(default)]
    pub joined: Option<Joined>,
    /// Whether the routing mesh's requests are tracked apart for each node. Endpoints of release 0.4.0 go on without that, because
    /// their open connections are in no zone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_conntrack_zones: bool,
    /// Its link was down when the container last left a network, so it has no default route. This is not stored: the next
    /// daemon sets the link up, or leaves a self-managed sandbox as it is.
    #[serde(skip)]
    pub is_down: bool,
}

impl disk::json::Record for Endpoint {
    const FORMAT: u32 = 1;
}

/// A network plugin's answer to a join.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Joined {
    /// Name of the host's interface that is to be moved into the sandbox.
    pub link: Option<String>,
    pub gateways: Vec<IpAddr>,
    pub routes: Vec<StaticRoute>,
    /// The plugin wants no default route, not even by `docker_gwbridge`.
    pub no_gateway: bool,
    /// Ports that the plugin publishes.
    pub ports: Vec<Mapping>,
    /// The plugin has got `Leave`, and the endpoint is about to go.
    #[serde(skip)]
    pub has_left: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StaticRoute {
    pub dst: IpNet,
    /// `None`: directly on the link.
    pub via: Option<IpAddr>,
}

impl Endpoint {
    /// Name of the host's end of the veth pair.
    pub fn veth(&self) -> String {
        format!("veth{:.7}", self.id)
    }

    /// The name that the container's end of the pair has on the host, until Docker takes it.
    pub(crate) fn veth_for_docker(&self) -> String {
        format!("vethm{:.10}", self.id)
    }

    pub fn addresses(&self) -> impl Iterator<Item = IpNet> + use<> {
        self.ipv4.into_iter().chain(self.ipv6)
    }

    /// The addresses without prefix lengths.
    pub fn ips(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.addresses().map(|address| address.addr())
    }

    pub fn address(&self, v6: bool) -> Option<IpNet> {
        if v6 { self.ipv6 } else { self.ipv4 }
    }

    /// `None` without an interface, and for a plugin's interface whose MAC address nobody has chosen.
    pub fn known_mac(&self) -> Option<Mac> {
        Some(self.mac).filter(|mac| *mac != Mac([0; 6]))
    }

    /// Addresses of the service that the endpoint's task belongs to.
    pub fn virtual_ips(&self) -> impl Iterator<Item = IpAddr> {
        self.service.iter().flat_map(ServiceBinding::virtual_ips)
    }

    pub fn has(&self, ip: &IpAddr) -> bool {
        self.ips().any(|own| own == *ip)
    }
}

/// Addresses that an IPAM plugin has allocated for a new endpoint.
#[derive(Clone, Debug, Default)]
pub(crate) struct GivenAddresses {
    pub addresses: Vec<IpAddr>,
    /// The MAC address that the plugin was told.
    pub mac: Option<Mac>,
}
