//! A container's networks in `docker inspect` and `docker ps`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::address::{Addr, HardwareAddr};

use crate::pontoon::AttachedInterface;
use crate::{PortMap, network};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkSettings {
    #[serde(flatten)]
    pub base: NetworkSettingsBase,
    #[serde(flatten)]
    pub default_network_settings: DefaultNetworkSettings,
    #[serde(rename = "Networks", deserialize_with = "crate::null_values")]
    pub networks: Option<BTreeMap<String, network::EndpointSettings>>,
    /// Docker does not have it.
    #[serde(rename = "AttachedInterfaces", skip_serializing_if = "Vec::is_empty")]
    pub attached_interfaces: Vec<AttachedInterface>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkSettingsBase {
    #[serde(rename = "Bridge", deserialize_with = "crate::null_default")]
    pub bridge: String,
    #[serde(rename = "SandboxID", deserialize_with = "crate::null_default")]
    pub sandbox_id: String,
    #[serde(rename = "SandboxKey", deserialize_with = "crate::null_default")]
    pub sandbox_key: String,
    #[serde(rename = "Ports")]
    pub ports: Option<PortMap>,
    #[serde(rename = "HairpinMode", deserialize_with = "crate::null_default")]
    pub hairpin_mode: bool,
    #[serde(
        rename = "LinkLocalIPv6Address",
        deserialize_with = "crate::null_default"
    )]
    pub link_local_ipv6_address: Addr,
    #[serde(
        rename = "LinkLocalIPv6PrefixLen",
        deserialize_with = "crate::null_default"
    )]
    pub link_local_ipv6_prefix_len: i64,
    #[serde(rename = "SecondaryIPAddresses")]
    pub secondary_ip_addresses: Option<Vec<network::Address>>,
    #[serde(rename = "SecondaryIPv6Addresses")]
    pub secondary_ipv6_addresses: Option<Vec<network::Address>>,
}

/// The endpoint on the default bridge network; empty if there is none.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DefaultNetworkSettings {
    #[serde(rename = "EndpointID", deserialize_with = "crate::null_default")]
    pub endpoint_id: String,
    #[serde(rename = "Gateway", deserialize_with = "crate::null_default")]
    pub gateway: Addr,
    #[serde(rename = "GlobalIPv6Address", deserialize_with = "crate::null_default")]
    pub global_ipv6_address: Addr,
    #[serde(
        rename = "GlobalIPv6PrefixLen",
        deserialize_with = "crate::null_default"
    )]
    pub global_ipv6_prefix_len: i64,
    #[serde(rename = "IPAddress", deserialize_with = "crate::null_default")]
    pub ip_address: Addr,
    #[serde(rename = "IPPrefixLen", deserialize_with = "crate::null_default")]
    pub ip_prefix_len: i64,
    #[serde(rename = "IPv6Gateway", deserialize_with = "crate::null_default")]
    pub ipv6_gateway: Addr,
    #[serde(rename = "MacAddress", deserialize_with = "crate::null_default")]
    pub mac_address: HardwareAddr,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkSettingsSummary {
    #[serde(rename = "Networks", deserialize_with = "crate::null_values")]
    pub networks: Option<BTreeMap<String, network::EndpointSettings>>,
}
