//! Endpoints of services: virtual addresses and published ports.

use crate::address::Prefix;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct EndpointSpec {
    #[serde(
        rename = "Mode",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub mode: String,
    #[serde(rename = "Ports", skip_serializing_if = "crate::no_items")]
    pub ports: Option<Vec<PortConfig>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct EndpointVirtualIP {
    #[serde(
        rename = "NetworkID",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub network_id: String,
    #[serde(
        rename = "Addr",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub addr: Prefix,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    #[serde(rename = "Spec", deserialize_with = "crate::null_default")]
    pub spec: EndpointSpec,
    #[serde(rename = "Ports", skip_serializing_if = "crate::no_items")]
    pub ports: Option<Vec<PortConfig>>,
    #[serde(rename = "VirtualIPs", skip_serializing_if = "crate::no_items")]
    pub virtual_ips: Option<Vec<EndpointVirtualIP>>,
}

/// `protocol`: tcp, udp, sctp; `publish_mode`: ingress, host; with `published_port` 0 the manager chooses one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortConfig {
    #[serde(
        rename = "Name",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub name: String,
    #[serde(
        rename = "Protocol",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub protocol: String,
    #[serde(
        rename = "TargetPort",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub target_port: u32,
    #[serde(
        rename = "PublishedPort",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub published_port: u32,
    #[serde(
        rename = "PublishMode",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub publish_mode: String,
}
