//! The CNI plugin `flannel`: completes a network's configuration from `subnet.env`, and hands over to `bridge` and `host-local`.
//!
//! What was handed over is kept for `CHECK` and `DEL`, in the files of flannel's own plugin, so each removes the other's pods.

mod delegate;
mod gc;

use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use disk::Survives;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use self::delegate::{delegated, hand_over, hand_over_if_known};
use crate::env::EngineSettings;
use crate::server::{OWN_STATUS, socket_beside};
use crate::state::Status;

/// The default of the plugin `bridge`.
pub const BRIDGE: &str = "cni0";
const LATEST: &str = "1.1.0";
const VERSIONS: [&str; 7] = ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", LATEST];
const AGENT_DEADLINE: Duration = Duration::from_secs(2);
const MAX_INPUT: u64 = 1 << 20;

/// The numbers of errors in the CNI specification.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Code {
    Version = 1,
    UnknownContainer = 3,
    Environment = 4,
    Io = 5,
    Decoding = 6,
    Configuration = 7,
    TryLater = 11,
    Unavailable = 50,
}

type Result<T> = std::result::Result<T, (Code, String)>;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Network {
    #[serde(rename = "cniversion")]
    cni_version: String,
    name: String,
    #[serde(rename = "subnetfile")]
    subnet_file: Option<PathBuf>,
    #[serde(rename = "datadir")]
    data_dir: Option<PathBuf>,
    delegate: Option<Map<String, Value>>,
    ipam: Option<Map<String, Value>>,
    #[serde(rename = "runtimeconfig")]
    runtime_config: Option<Value>,
    #[serde(rename = "prevresult")]
    prev_result: Option<Value>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

impl Network {
    /// As in Go, the case of the keys does not matter.
    fn decode(input: impl Read) -> serde_json::Result<Self> {
        let fields: Map<String, Value> = serde_json::from_reader(input)?;
        crate::json::from_value(
            fields
                .into_iter()
                .map(|(key, value)| (key.to_lowercase(), value))
                .collect(),
        )
    }

    fn subnet_file(&self) -> &Path {
        self.subnet_file
            .as_deref()
            .unwrap_or(Path::new("/run/flannel/subnet.env"))
    }

    /// Returns the directory that has each container's configuration.
    fn data_dir(&self) -> &Path {
        self.data_dir
            .as_deref()
            .unwrap_or(Path::new("/var/lib/cni/flannel"))
    }
}

/// Does what the environment and standard input ask for.
pub fn run() -> ExitCode {
    let Ok(command) = std::env::var("CNI_COMMAND") else {
        eprintln!(
            "CNI plugin flannel, by Pontoon {}\nCNI protocol versions supported: {}",
            env!("CARGO_PKG_VERSION"),
            VERSIONS.join(", ")
        );
        return ExitCode::SUCCESS;
    };
    let mut version = LATEST.to_owned();
    if command == "VERSION" {
        println!(
            "{}",
            json!({"cniVersion": version, "supportedVersions": VERSIONS})
        );
        return ExitCode::SUCCESS;
    }
    let result = read_network().and_then(|network| {
        version.clone_from(&network.cni_version);
        match command.as_str() {
            "STATUS" => status(&network).map_err(|(_, message)| (Code::Unavailable, message)),
            "GC" => gc::run(&network),
            _ => execute(&command, &network),
        }
    });
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err((code, message)) => {
            println!(
                "{}",
                json!({"cniVersion": version, "code": code as u8, "msg": message})
            );
            ExitCode::FAILURE
        }
    }
}

fn read_network() -> Result<Network> {
    let network = Network::decode(io::stdin().lock().take(MAX_INPUT));
    let network: Network = network.map_err(|error| {
        (
            Code::Decoding,
            format!("invalid network configuration: {error}"),
        )
    })?;
    let version = network.cni_version.as_str();
    if !version.is_empty() && !VERSIONS.contains(&version) {
        return Err((
            Code::Version,
            format!(
                "cniVersion {version} is not supported: want one of {}",
                VERSIONS.join(", ")
            ),
        ));
    }
    Ok(network)
}

/// Fails unless a pod would get an address of this node's present subnet. Without an agent to ask,
/// as beside flanneld or during an upgrade, the file counts.
fn status(network: &Network) -> Result<bool> {
    let text = subnet_env(network)?;
    let file = network.subnet_file();
    if let Some(agent) = ask_agent(file)
        && let Some(written) = EngineSettings::parse(&text)
        && !written.subnets().iter().eq(agent.subnets.iter().copied())
    {
        // A restart that meets no obstacle must not make the node unready.
        let reason = if agent.subnets.is_empty() {
            agent.waiting
        } else {
            Some(format!("the node has {:?}", agent.subnets))
        };
        if let Some(reason) = reason {
            return Err((
                Code::Unavailable,
                format!(
                    "{} is not confirmed as this node's: {reason}",
                    file.display()
                ),
            ));
        }
    }
    hand_over_if_known(delegated(network, &text)?)
}

fn ask_agent(subnet_file: &Path) -> Option<Status> {
    let socket = format!("unix://{}", socket_beside(subnet_file).display());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .ok()?;
    let body = runtime.block_on(api_client::ask(&socket, "GET", OWN_STATUS, AGENT_DEADLINE));
    serde_json::from_slice(&body.ok()?).ok()
}

/// Returns whether the delegate succeeded. That has printed the answer.
fn execute(command: &str, network: &Network) -> Result<bool> {
    let container = std::env::var("CNI_CONTAINERID").unwrap_or_default();
    if !is_name(&container) {
        return Err((
            Code::Environment,
            format!("invalid CNI_CONTAINERID {container:?}"),
        ));
    }
    let dir = network.data_dir();
    let file = dir.join(&container);
    let failed = |error: io::Error| (Code::Io, format!("cannot use {}: {error}", file.display()));
    let complete = || delegated(network, &subnet_env(network)?);
    let saved = || match std::fs::read(&file) {
        // flannel's plugin leaves an empty file after a power cut.
        Ok(bytes) => serde_json::from_slice(&bytes)
            .or_else(|_| complete())
            .map(Some),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(error)),
    };
    match command {
        "ADD" => {
            let config = complete()?;
            let text = Value::from(config.clone()).to_string();
            disk::create_dirs(dir, 0o700).map_err(failed)?;
            disk::replace_file(&file, text.as_bytes(), 0o600, Survives::PowerCut)
                .map_err(failed)?;
            hand_over(config)
        }
        "CHECK" => {
            let unknown = || {
                (
                    Code::UnknownContainer,
                    format!("container {container} is not in this network"),
                )
            };
            let mut config = saved()?.ok_or_else(unknown)?;
            // The pod may be from a version that has no `CHECK`.
            config.insert("cniVersion".into(), network.cni_version.clone().into());
            config.extend(
                network
                    .prev_result
                    .clone()
                    .map(|result| ("prevResult".into(), with_gateways(result))),
            );
            hand_over(config)
        }
        "DEL" => {
            let is_removed = saved()?.map_or(Ok(true), hand_over)?;
            if is_removed {
                disk::remove_file(&file, Survives::Crash).map_err(failed)?;
            }
            Ok(is_removed)
        }
        _ => Err((
            Code::Environment,
            format!("unknown CNI_COMMAND {command:?}"),
        )),
    }
}

/// `bridge` gives a route without a gateway that of the pod's address, but its `CHECK` then looks for one without.
fn with_gateways(mut result: Value) -> Value {
    let is_v6 = |address: &Value| address.as_str().map(|text| text.contains(':'));
    let ips = result["ips"].as_array().cloned().unwrap_or_default();
    let routes = result.get_mut("routes").and_then(Value::as_array_mut);
    for route in routes
        .into_iter()
        .flatten()
        .filter_map(Value::as_object_mut)
    {
        let mut gateways = ips.iter().map(|ip| &ip["gateway"]);
        if let Some(gateway) =
            gateways.find(|gateway| Some(is_v6(gateway)) == route.get("dst").map(is_v6))
        {
            route.entry("gw").or_insert(gateway.clone());
        }
    }
    result
}

/// Such a name leads out of no directory.
fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

fn subnet_env(network: &Network) -> Result<String> {
    let file = network.subnet_file();
    disk::read_text(file).map_err(|error| {
        (Code::TryLater, format!("cannot read {}: {error}; the log of this node's flannel pod says what it waits for", file.display()))
    })
}
