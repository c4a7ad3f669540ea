//! Managed plugins (`docker plugin`).

use serde::{Deserialize, Serialize};

use crate::{is_empty, null_default};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Plugin {
    pub config: Config,
    pub enabled: bool,
    pub id: String,
    /// With its tag: `rclone:latest`.
    pub name: String,
    /// The full name that it was installed from.
    #[serde(skip_serializing_if = "is_empty")]
    pub plugin_reference: String,
    pub settings: Settings,
}

/// A plugin's `config.json`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Config {
    pub args: Args,
    pub description: String,
    #[serde(skip_serializing_if = "is_empty")]
    pub docker_version: String,
    pub documentation: String,
    pub entrypoint: Option<Vec<String>>,
    pub env: Option<Vec<Variable>>,
    pub interface: Interface,
    pub ipc_host: bool,
    pub linux: Linux,
    pub mounts: Option<Vec<Mount>>,
    pub network: Network,
    pub pid_host: bool,
    /// The folder in the plugin whose mounts the host sees.
    pub propagated_mount: String,
    /// As with Docker, a plugin runs as root whatever this says.
    pub user: User,
    pub work_dir: String,
    #[serde(rename = "rootfs", skip_serializing_if = "is_empty")]
    pub rootfs: Option<Rootfs>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Args {
    pub description: String,
    pub name: String,
    pub settable: Option<Vec<String>>,
    pub value: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Variable {
    pub description: String,
    pub name: String,
    pub settable: Option<Vec<String>>,
    pub value: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Interface {
    #[serde(skip_serializing_if = "is_empty")]
    pub protocol_scheme: String,
    /// A name in the plugin's `/run/docker/plugins`.
    pub socket: String,
    /// `docker.volumedriver/1.0` and the like.
    pub types: Option<Vec<String>>,
}

impl Interface {
    /// The middle parts of Docker's types, such as `volumedriver`.
    pub fn capabilities(&self) -> impl Iterator<Item = &str> {
        let types = self.types.iter().flatten();
        types.filter_map(|text| text.strip_prefix("docker.")?.split('/').next())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Linux {
    pub allow_all_devices: bool,
    pub capabilities: Option<Vec<String>>,
    pub devices: Option<Vec<Device>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Device {
    pub description: String,
    pub name: String,
    pub path: Option<String>,
    pub settable: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Mount {
    pub description: String,
    pub destination: String,
    pub name: String,
    pub options: Option<Vec<String>>,
    pub settable: Option<Vec<String>>,
    pub source: Option<String>,
    pub r#type: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Network {
    pub r#type: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct User {
    #[serde(rename = "GID", skip_serializing_if = "is_empty")]
    pub gid: u32,
    #[serde(rename = "UID", skip_serializing_if = "is_empty")]
    pub uid: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rootfs {
    #[serde(deserialize_with = "null_default")]
    pub diff_ids: Vec<String>,
    #[serde(skip_serializing_if = "is_empty")]
    pub r#type: String,
}

/// The values that `docker plugin set` can change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Settings {
    #[serde(deserialize_with = "null_default")]
    pub args: Vec<String>,
    #[serde(deserialize_with = "null_default")]
    pub devices: Vec<Device>,
    #[serde(deserialize_with = "null_default")]
    pub env: Vec<String>,
    #[serde(deserialize_with = "null_default")]
    pub mounts: Vec<Mount>,
}

/// Access to the host, which the user has to grant before a plugin is installed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Privilege {
    pub name: String,
    pub description: String,
    #[serde(deserialize_with = "null_default")]
    pub value: Vec<String>,
}
