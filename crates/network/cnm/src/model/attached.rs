use std::net::IpAddr;

use ipnet::IpNet;
use netstate::Mac;
use serde::{Deserialize, Serialize};

/// An interface of a container that belongs to none of its networks: the user has put it there with `pontoon attach`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AttachedInterface {
    /// 64 hex digits
    pub id: String,
    /// Name in the container
    pub name: String,
    pub to: HostLink,
    #[serde(with = "peers::mac_text")]
    pub mac: Mac,
    /// With the subnet's prefix length.
    pub address: IpNet,
    /// Replaces the container's default route of this family.
    pub gateway: Option<IpAddr>,
}

/// The link of the host that an interface leads to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum HostLink {
    /// A bridge, which is created if it is missing. The container's interface is one end of a veth pair, a port the other.
    Bridge(String),
    /// The container has a macvlan link on it.
    Interface(String),
    /// Like `Interface`, for the VLAN `id` on `parent`. The link is created if it is missing.
    Vlan {
        name: String,
        parent: String,
        id: u16,
    },
}

impl HostLink {
    pub fn name(&self) -> &str {
        match self {
            Self::Bridge(name) | Self::Interface(name) | Self::Vlan { name, .. } => name,
        }
    }
}

impl AttachedInterface {
    /// Name of the host's end of the veth pair.
    pub(crate) fn veth(&self) -> String {
        format!("veth{:.7}", self.id)
    }

    /// Whether it gives the container its default route of this family.
    pub(crate) fn is_gateway(&self, v6: bool) -> bool {
        self.gateway.is_some_and(|gateway| gateway.is_ipv6() == v6)
    }
}
