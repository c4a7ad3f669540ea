//! The CNI plugin `flannel`: completes a network's configuration from `subnet.env`, and hands over to `bridge` and `host-local`.
//!
//! The delegate's configuration is saved for `CHECK` and `DEL` in the same files as by flannel's
//! plugin, so either plugin can remove the other's pods.

mod delegate;
mod gc;
mod request;

use std::io::{self, ErrorKind, Read as _};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use disk::Survives;
use serde_json::{Value, json};

use self::delegate::{delegated, hand_over, hand_over_if_known};
pub(crate) use self::request::BRIDGE;
use self::request::{Code, LATEST, Network, Result, is_name, subnet_env};
use crate::env::EngineSettings;
use crate::server::{OWN_STATUS, socket_beside};
use crate::state::Status;

const VERSIONS: [&str; 7] = ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", LATEST];
const AGENT_DEADLINE: Duration = Duration::from_secs(2);
const MAX_INPUT: u64 = 1 << 20;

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
    let config = delegated(network, &text)?;
    let spoken = delegate::versions(&config)?;
    let wanted = &network.cni_version;
    if !spoken.is_empty() && !wanted.is_empty() && !spoken.contains(wanted) {
        let message = format!(
            "the delegate does not speak CNI {wanted}: upgrade containernetworking-plugins, or set cniVersion to one of {}",
            spoken.join(", ")
        );
        return Err((Code::Version, message));
    }
    hand_over_if_known(config)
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
