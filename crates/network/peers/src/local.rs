//! This host's endpoints, as announced to other hosts.

use std::collections::BTreeMap;

use ipnet::IpNet;
use packet_types::Mac;
use serde::{Deserialize, Serialize};

use crate::{Identity, NameRecord};

/// Everything that this host announces: by network id, its endpoints by endpoint id.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LocalEndpoints {
    pub networks: BTreeMap<String, BTreeMap<String, LocalEndpoint>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LocalEndpoint {
    /// Address with the subnet's prefix length: IPv4, or IPv6 if there is no IPv4.
    pub address: IpNet,
    /// IPv6 address of an endpoint that has IPv4 as well.
    pub address_v6: Option<IpNet>,
    #[serde(with = "crate::mac_text")]
    pub mac: Mac,
    /// Other hosts reach the endpoint through this host's tunnel, not over a link that they share with it.
    pub tunnelled: bool,
    /// This host wants packets of encrypted networks in Docker's format.
    pub docker_esp: bool,
    /// Names to announce; `None` until the container runs and is healthy, and while it drains.
    pub record: Option<NameRecord>,
    pub identity: Option<Box<Identity>>,
}
