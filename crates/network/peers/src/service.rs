//! The service that an endpoint is a task of, as hosts tell each other.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The service that a task's endpoint belongs to.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceBinding {
    pub id: String,
    pub name: String,
    /// IPv4 address without mask, or empty.
    pub virtual_ip: String,
    /// IPv6 address without mask, or empty.
    pub virtual_ip_v6: String,
    pub aliases: Vec<String>,
    /// Ports published through the routing mesh; only on the ingress network.
    pub ingress_ports: Vec<ServicePort>,
    pub balance: Balance,
}

impl ServiceBinding {
    /// The service's own addresses, at most one of each family.
    pub fn virtual_ips(&self) -> impl Iterator<Item = IpAddr> {
        let both = [&self.virtual_ip, &self.virtual_ip_v6];
        both.into_iter().filter_map(|text| text.parse().ok())
    }
    /// The service's own address of the same family as `address`.
    pub fn virtual_ip_like(&self, address: IpAddr) -> Option<IpAddr> {
        self.virtual_ips()
            .find(|own| own.is_ipv6() == address.is_ipv6())
    }
}

/// A port that a service publishes through the routing mesh.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ServicePort {
    pub name: String,
    /// tcp, udp, sctp
    pub protocol: String,
    pub target: u16,
    pub published: u16,
    /// Tasks see the node's address instead of the client's.
    #[serde(default, alias = "concealed")]
    pub masquerade: bool,
    /// Nodes answer at their addresses in this subnet only.
    #[serde(default, alias = "within")]
    pub bind: Option<IpNet>,
    /// The task expects each connection to begin with a PROXY header.
    #[serde(default)]
    pub proxy: Option<ProxyHeader>,
}

/// Version of the PROXY protocol's header: a line of text, or binary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ProxyHeader {
    V1,
    V2,
}

impl ProxyHeader {
    pub const ALL: [Self; 2] = [Self::V1, Self::V2];
}

impl fmt::Display for ProxyHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V1 => "v1",
            Self::V2 => "v2",
        })
    }
}

impl FromStr for ProxyHeader {
    type Err = ();
    fn from_str(text: &str) -> Result<Self, ()> {
        Self::ALL
            .into_iter()
            .find(|header| header.to_string() == text)
            .ok_or(())
    }
}

/// How a client's connections are spread over a service's tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Balance {
    /// Every connection of a client reaches the same task.
    pub sticky: bool,
    /// A connection reaches the task with the fewest connections from the client's node. Never together with `sticky`.
    #[serde(alias = "least")]
    pub least_connections: bool,
    pub prefer: Prefer,
}

/// Tasks that are preferred as long as there is one, from near to far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Prefer {
    /// Tasks on the client's node.
    Node,
    /// Tasks on nodes with the same engine label `zone`.
    Zone,
    #[default]
    Any,
}
