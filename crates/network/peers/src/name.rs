//! The names of an endpoint.

use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ServiceBinding;

/// Names, addresses and service of an endpoint on another host, or of one of this host's as others see it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NameRecord {
    pub name: String,
    /// Short id, host name, aliases.
    pub task_aliases: Vec<String>,
    pub address: Option<IpAddr>,
    #[serde(default)]
    pub address_v6: Option<IpAddr>,
    /// The endpoint takes packets to its service's address without translation. On the ingress network: it answers clients
    /// through the node that they asked.
    pub direct: bool,
    /// Its connections to services are routed, so tasks have to keep them apart from those to their own addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_routed_client: bool,
    /// Engine label `zone` of its node; empty for none.
    pub zone: String,
    /// Empty (default) for a standalone container.
    pub service: Arc<ServiceBinding>,
}

impl NameRecord {
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.address.into_iter().chain(self.address_v6)
    }
}
