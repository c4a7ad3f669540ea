//! Fields that all kinds of swarm objects have.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Time;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Annotations {
    #[serde(
        rename = "Name",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub name: String,
    #[serde(rename = "Labels")]
    pub labels: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Driver {
    #[serde(
        rename = "Name",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub name: String,
    #[serde(rename = "Options", skip_serializing_if = "crate::no_items")]
    pub options: Option<BTreeMap<String, String>>,
}

/// Fields that all swarm objects have. An update must send back the `version` that it is based on.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Meta {
    #[serde(rename = "Version", deserialize_with = "crate::null_default")]
    pub version: Version,
    #[serde(rename = "CreatedAt", deserialize_with = "crate::null_default")]
    pub created_at: Time,
    #[serde(rename = "UpdatedAt", deserialize_with = "crate::null_default")]
    pub updated_at: Time,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Version {
    #[serde(
        rename = "Index",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub index: u64,
}
