//! A container's image, command and environment, and the request that creates it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::HostConfig;
use crate::address::HardwareAddr;
use crate::request::embeds;
use crate::{Empty, PortSet, StrSlice, network};

/// The settings of a container that do not depend on the host. An image has them, too, as defaults.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Config {
    #[serde(rename = "Hostname", deserialize_with = "crate::null_default")]
    pub hostname: String,
    #[serde(rename = "Domainname", deserialize_with = "crate::null_default")]
    pub domainname: String,
    #[serde(rename = "User", deserialize_with = "crate::null_default")]
    pub user: String,
    #[serde(rename = "AttachStdin", deserialize_with = "crate::null_default")]
    pub attach_stdin: bool,
    #[serde(rename = "AttachStdout", deserialize_with = "crate::null_default")]
    pub attach_stdout: bool,
    #[serde(rename = "AttachStderr", deserialize_with = "crate::null_default")]
    pub attach_stderr: bool,
    #[serde(
        rename = "ExposedPorts",
        skip_serializing_if = "crate::ports::is_none_or_empty"
    )]
    pub exposed_ports: Option<PortSet>,
    #[serde(rename = "Tty", deserialize_with = "crate::null_default")]
    pub tty: bool,
    #[serde(rename = "OpenStdin", deserialize_with = "crate::null_default")]
    pub open_stdin: bool,
    #[serde(rename = "StdinOnce", deserialize_with = "crate::null_default")]
    pub stdin_once: bool,
    #[serde(rename = "Env")]
    pub env: Option<Vec<String>>,
    #[serde(rename = "Cmd", deserialize_with = "crate::str_slice")]
    pub cmd: StrSlice,
    #[serde(rename = "Healthcheck", skip_serializing_if = "crate::is_empty")]
    pub healthcheck: Option<HealthConfig>,
    #[serde(
        rename = "ArgsEscaped",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub args_escaped: bool,
    #[serde(rename = "Image", deserialize_with = "crate::null_default")]
    pub image: String,
    #[serde(rename = "Volumes", deserialize_with = "crate::null_values")]
    pub volumes: Option<BTreeMap<String, Empty>>,
    #[serde(rename = "WorkingDir", deserialize_with = "crate::null_default")]
    pub working_dir: String,
    #[serde(rename = "Entrypoint", deserialize_with = "crate::str_slice")]
    pub entrypoint: StrSlice,
    #[serde(
        rename = "NetworkDisabled",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub network_disabled: bool,
    #[serde(
        rename = "MacAddress",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub mac_address: HardwareAddr,
    #[serde(rename = "OnBuild")]
    pub on_build: Option<Vec<String>>,
    #[serde(rename = "Labels")]
    pub labels: Option<BTreeMap<String, String>>,
    #[serde(
        rename = "StopSignal",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub stop_signal: String,
    #[serde(rename = "StopTimeout", skip_serializing_if = "crate::is_empty")]
    pub stop_timeout: Option<i64>,
    #[serde(
        rename = "Shell",
        deserialize_with = "crate::str_slice",
        skip_serializing_if = "crate::no_items"
    )]
    pub shell: StrSlice,
}

/// A health check. `test` begins with `NONE`, `CMD` or `CMD-SHELL`; empty means the image's. Durations are in nanoseconds; 0 means the
/// image's, or the default.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthConfig {
    #[serde(rename = "Test", skip_serializing_if = "crate::no_items")]
    pub test: Option<Vec<String>>,
    #[serde(
        rename = "Interval",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub interval: i64,
    #[serde(
        rename = "Timeout",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub timeout: i64,
    #[serde(
        rename = "StartPeriod",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub start_period: i64,
    #[serde(
        rename = "StartInterval",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub start_interval: i64,
    #[serde(
        rename = "Retries",
        deserialize_with = "crate::null_default",
        skip_serializing_if = "crate::is_empty"
    )]
    pub retries: i64,
}

/// `POST /containers/create`: the fields of a [`Config`], and two more.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct CreateRequest {
    #[serde(flatten, skip_deserializing)]
    pub config: Config,
    #[serde(rename = "HostConfig", skip_serializing_if = "crate::is_empty")]
    pub host_config: Option<HostConfig>,
    #[serde(rename = "NetworkingConfig", skip_serializing_if = "crate::is_empty")]
    pub networking_config: Option<network::NetworkingConfig>,
    /// Not in the JSON, but set for clients before API 1.44: mounts below a read-only bind mount stay writable.
    #[serde(skip)]
    pub writable_below_read_only: bool,
}
embeds!(CreateRequest: config);

/// Response to `POST /containers/create`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CreateResponse {
    #[serde(rename = "Id", deserialize_with = "crate::null_default")]
    pub id: String,
    #[serde(rename = "Warnings")]
    pub warnings: Option<Vec<String>>,
}
