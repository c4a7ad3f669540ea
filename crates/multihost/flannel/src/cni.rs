//! The CNI plugin `flannel`: completes a network's configuration from `subnet.env`, and hands over to `bridge` and `host-local`.
//!
//! What was handed over is kept for `CHECK` and `DEL`, in the files of flannel's own plugin, so each removes the other's pods.

use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use disk::Survives;
use ipnet::IpNet;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use subprocess::Call;

use crate::env::{EngineSettings, variable};

const VERSIONS: [&str; 6] = ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0"];
/// The kubelet gives up on a pod sooner, after four minutes by default.
const DELEGATE_DEADLINE: Duration = Duration::from_secs(600);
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
}

type Result<T> = std::result::Result<T, (Code, String)>;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Network {
    cni_version: String,
    name: String,
    subnet_file: Option<PathBuf>,
    data_dir: Option<PathBuf>,
    delegate: Option<Map<String, Value>>,
    ipam: Option<Map<String, Value>>,
    runtime_config: Option<Value>,
    prev_result: Option<Value>,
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
    let mut version = "1.0.0".to_owned();
    if command == "VERSION" {
        println!(
            "{}",
            json!({"cniVersion": version, "supportedVersions": VERSIONS})
        );
        return ExitCode::SUCCESS;
    }
    let result = read_network().and_then(|network| {
        version.clone_from(&network.cni_version);
        execute(&command, &network)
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
    let network = serde_json::from_reader(io::stdin().lock().take(MAX_INPUT));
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

/// Returns whether the delegate succeeded. That has printed the answer.
fn execute(command: &str, network: &Network) -> Result<bool> {
    let container = std::env::var("CNI_CONTAINERID").unwrap_or_default();
    if !is_name(&container) {
        return Err((
            Code::Environment,
            format!("invalid CNI_CONTAINERID {container:?}"),
        ));
    }
    let dir = network
        .data_dir
        .as_deref()
        .unwrap_or(Path::new("/var/lib/cni/flannel"));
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
    let file = network
        .subnet_file
        .as_deref()
        .unwrap_or(Path::new("/run/flannel/subnet.env"));
    disk::read_text(file).map_err(|error| {
        (Code::TryLater, format!("cannot read {}: {error}; the log of this node's flannel pod says what it waits for", file.display()))
    })
}

/// Returns the delegate's configuration.
fn delegated(network: &Network, subnet_env: &str) -> Result<Map<String, Value>> {
    let invalid = |text: &str| (Code::Configuration, text.to_owned());
    let incomplete = || {
        invalid(
            "subnet.env needs valid values for FLANNEL_NETWORK, FLANNEL_SUBNET, FLANNEL_MTU and FLANNEL_IPMASQ",
        )
    };
    let settings = EngineSettings::parse(subnet_env).ok_or_else(incomplete)?;
    let lists = ["FLANNEL_NETWORK", "FLANNEL_IPV6_NETWORK"].map(|key| variable(subnet_env, key));
    let networks = lists.into_iter().flatten().flat_map(|list| list.split(','));
    let networks: Option<Vec<IpNet>> = networks.map(|text| text.trim().parse().ok()).collect();
    let networks = networks
        .filter(|all| !all.is_empty())
        .ok_or_else(incomplete)?;

    let mut ipam = network.ipam.clone().unwrap_or_default();
    ipam.entry("type").or_insert("host-local".into());
    let ranges = settings
        .subnets()
        .iter()
        .map(|subnet| json!([{"subnet": subnet}]));
    ipam.insert("ranges".into(), ranges.collect());
    let routes = ipam.entry("routes").or_insert(json!([])).as_array_mut();
    let routes = routes.ok_or_else(|| invalid("ipam.routes must be a list"))?;
    routes.extend(
        networks
            .iter()
            .map(|network| json!({"dst": network.trunc()})),
    );

    let mut config = network.delegate.clone().unwrap_or_default();
    for (key, value) in [("name", network.name.clone().into()), ("ipam", ipam.into())] {
        if config.insert(key.into(), value).is_some() {
            return Err(invalid(&format!(
                "delegate must not have the field {key}: flannel sets it"
            )));
        }
    }
    if config.entry("type").or_insert("bridge".into()) == "bridge" {
        config.entry("isGateway").or_insert(true.into());
    }
    config
        .entry("ipMasq")
        .or_insert((!settings.masquerade).into());
    config.entry("mtu").or_insert(settings.mtu.into());
    if !network.cni_version.is_empty() {
        config.insert("cniVersion".into(), network.cni_version.clone().into());
    }
    config.extend(
        network
            .runtime_config
            .clone()
            .map(|value| ("runtimeConfig".into(), value)),
    );
    Ok(config)
}

fn hand_over(config: Map<String, Value>) -> Result<bool> {
    let name = config.get("type").and_then(Value::as_str);
    let name = name.filter(|name| is_name(name) && *name != "flannel");
    let name = name.ok_or((
        Code::Configuration,
        "delegate.type must be the name of another plugin".into(),
    ))?;
    let path = std::env::var_os("CNI_PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).filter(|dir| !dir.as_os_str().is_empty());
    let program = dirs.map(|dir| dir.join(name)).find(|file| file.is_file());
    let program = program.ok_or_else(|| {
        (
            Code::Environment,
            format!(
                "the CNI plugin {name} is not in {path:?}: install containernetworking-plugins"
            ),
        )
    })?;
    let input = Value::from(config).to_string();
    let output = Call::new(Command::new(program), DELEGATE_DEADLINE)
        .input(input.as_bytes())
        .inherit_output()
        .blocking_output()
        .map_err(|error| (Code::Io, format!("cannot run {error}")))?;
    Ok(output.status.success())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
mod tests {
    use super::*;

    const ENV: &str = "FLANNEL_NETWORK=10.5.0.0/16,10.7.0.0/16\nFLANNEL_SUBNET=10.5.1.1/24\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=true\n";

    fn complete(network: Value, env: &str) -> Result<Value> {
        delegated(&serde_json::from_value(network).unwrap(), env).map(Value::from)
    }

    #[test]
    fn the_delegate_gets_what_flannels_plugin_gives_it() {
        let network = json!({
            "name": "cbr0", "cniVersion": "0.3.1", "type": "flannel", "runtimeConfig": {"mac": "02:00:00:00:00:01"},
            "delegate": {"hairpinMode": true, "mtu": 1400}, "ipam": {"routes": [{"dst": "10.96.0.0/12"}]},
        });
        let expected = json!({
            "name": "cbr0", "cniVersion": "0.3.1", "type": "bridge", "runtimeConfig": {"mac": "02:00:00:00:00:01"},
            "hairpinMode": true, "mtu": 1400, "isGateway": true, "ipMasq": false,
            "ipam": {
                "type": "host-local", "ranges": [[{"subnet": "10.5.1.0/24"}]],
                "routes": [{"dst": "10.96.0.0/12"}, {"dst": "10.5.0.0/16"}, {"dst": "10.7.0.0/16"}],
            },
        });
        assert_eq!(complete(network, ENV), Ok(expected));
    }

    #[test]
    fn mistakes_are_named() {
        for (network, env, expected) in [
            (
                json!({"delegate": {"ipam": {}}}),
                ENV,
                "must not have the field ipam",
            ),
            (json!({"ipam": {"routes": 1}}), ENV, "must be a list"),
            (json!({}), &ENV[..40], "subnet.env needs"),
            (json!({}), &ENV[40..], "subnet.env needs"),
        ] {
            let (code, text) = complete(network, env).unwrap_err();
            assert!(
                code == Code::Configuration && text.contains(expected),
                "{text}"
            );
        }
    }
}
