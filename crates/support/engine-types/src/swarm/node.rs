//! Swarm nodes: role, resources, status.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::cluster::TLSInfo;
use super::object::{Annotations, Meta};
use crate::request::embeds;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiscreteGenericResource {
    #[serde(
        rename = "Kind",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub kind: String,
    #[serde(
        rename = "Value",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub value: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct EngineDescription {
    #[serde(
        rename = "EngineVersion",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub engine_version: String,
    #[serde(rename = "Labels", skip_serializing_if = "crate::no_items")]
    pub labels: Option<BTreeMap<String, String>>,
    #[serde(rename = "Plugins", skip_serializing_if = "crate::no_items")]
    pub plugins: Option<Vec<PluginDescription>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct GenericResource {
    #[serde(rename = "NamedResourceSpec", skip_serializing_if = "crate::is_empty")]
    pub named_resource_spec: Option<NamedGenericResource>,
    #[serde(
        rename = "DiscreteResourceSpec",
        skip_serializing_if = "crate::is_empty"
    )]
    pub discrete_resource_spec: Option<DiscreteGenericResource>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ManagerStatus {
    #[serde(
        rename = "Leader",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub leader: bool,
    #[serde(
        rename = "Reachability",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub reachability: String,
    #[serde(
        rename = "Addr",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub addr: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NamedGenericResource {
    #[serde(
        rename = "Kind",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub kind: String,
    #[serde(
        rename = "Value",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub value: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeCSIInfo {
    #[serde(
        rename = "PluginName",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub plugin_name: String,
    #[serde(
        rename = "NodeID",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub node_id: String,
    #[serde(
        rename = "MaxVolumesPerNode",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub max_volumes_per_node: i64,
    #[serde(rename = "AccessibleTopology", skip_serializing_if = "crate::is_empty")]
    pub accessible_topology: Option<Topology>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeDescription {
    #[serde(
        rename = "Hostname",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub hostname: String,
    #[serde(rename = "Platform", deserialize_with = "crate::null_default")]
    pub platform: Platform,
    #[serde(rename = "Resources", deserialize_with = "crate::null_default")]
    pub resources: Resources,
    #[serde(rename = "Engine", deserialize_with = "crate::null_default")]
    pub engine: EngineDescription,
    #[serde(rename = "TLSInfo", deserialize_with = "crate::null_default")]
    pub tls_info: TLSInfo,
    #[serde(rename = "CSIInfo", skip_serializing_if = "crate::no_items")]
    pub csi_info: Option<Vec<NodeCSIInfo>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct NodeSpec {
    #[serde(flatten, skip_deserializing)]
    pub annotations: Annotations,
    #[serde(
        rename = "Role",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub role: String,
    #[serde(
        rename = "Availability",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub availability: String,
}
embeds!(NodeSpec: annotations);

/// `state`: unknown, down, ready, disconnected.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    #[serde(
        rename = "State",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub state: String,
    #[serde(
        rename = "Message",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub message: String,
    #[serde(
        rename = "Addr",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub addr: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    #[serde(rename = "ID", deserialize_with = "crate::null_default")]
    pub id: String,
    #[serde(flatten)]
    pub meta: Meta,
    #[serde(rename = "Spec", deserialize_with = "crate::null_default")]
    pub spec: NodeSpec,
    #[serde(rename = "Description", deserialize_with = "crate::null_default")]
    pub description: NodeDescription,
    #[serde(rename = "Status", deserialize_with = "crate::null_default")]
    pub status: NodeStatus,
    #[serde(rename = "ManagerStatus", skip_serializing_if = "crate::is_empty")]
    pub manager_status: Option<ManagerStatus>,
}

impl Node {
    /// Returns the address at which a manager listens, or `None` for a worker.
    pub fn manager_addr(&self) -> Option<&str> {
        Some(self.manager_status.as_ref()?.addr.as_str())
    }

    pub fn is_reachable_manager(&self) -> bool {
        let status = self.manager_status.as_ref();
        status.is_some_and(|status| status.reachability == "reachable")
    }

    pub fn is_leader(&self) -> bool {
        let status = self.manager_status.as_ref();
        status.is_some_and(|status| status.leader)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Platform {
    #[serde(
        rename = "Architecture",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub architecture: String,
    #[serde(
        rename = "OS",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub os: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PluginDescription {
    #[serde(
        rename = "Type",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub r#type: String,
    #[serde(
        rename = "Name",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub name: String,
}

/// CPUs in units of 10⁻⁹, memory in bytes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    #[serde(
        rename = "NanoCPUs",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub nano_cpus: i64,
    #[serde(
        rename = "MemoryBytes",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub memory_bytes: i64,
    #[serde(rename = "GenericResources", skip_serializing_if = "crate::no_items")]
    pub generic_resources: Option<Vec<GenericResource>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Topology {
    #[serde(rename = "Segments", skip_serializing_if = "crate::no_items")]
    pub segments: Option<BTreeMap<String, String>>,
}
