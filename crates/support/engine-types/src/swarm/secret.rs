//! Secrets and configs.

use serde::{Deserialize, Serialize};

use super::object::{Annotations, Driver, Meta};
use crate::Base64;
use crate::request::embeds;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfigCreateResponse {
    #[serde(rename = "ID", deserialize_with = "crate::null_default")]
    pub id: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct ConfigSpec {
    #[serde(flatten, skip_deserializing)]
    pub annotations: Annotations,
    #[serde(rename = "Data", skip_serializing_if = "crate::is_empty")]
    pub data: Option<Base64>,
    #[serde(rename = "Templating", skip_serializing_if = "crate::is_empty")]
    pub templating: Option<Driver>,
}
embeds!(ConfigSpec: annotations);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Config {
    #[serde(rename = "ID", deserialize_with = "crate::null_default")]
    pub id: String,
    #[serde(flatten)]
    pub meta: Meta,
    #[serde(rename = "Spec", deserialize_with = "crate::null_default")]
    pub spec: ConfigSpec,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SecretCreateResponse {
    #[serde(rename = "ID", deserialize_with = "crate::null_default")]
    pub id: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct SecretSpec {
    #[serde(flatten, skip_deserializing)]
    pub annotations: Annotations,
    #[serde(rename = "Data", skip_serializing_if = "crate::is_empty")]
    pub data: Option<Base64>,
    #[serde(rename = "Driver", skip_serializing_if = "crate::is_empty")]
    pub driver: Option<Driver>,
    #[serde(rename = "Templating", skip_serializing_if = "crate::is_empty")]
    pub templating: Option<Driver>,
}
embeds!(SecretSpec: annotations);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Secret {
    #[serde(rename = "ID", deserialize_with = "crate::null_default")]
    pub id: String,
    #[serde(flatten)]
    pub meta: Meta,
    #[serde(rename = "Spec", deserialize_with = "crate::null_default")]
    pub spec: SecretSpec,
}
