//! Configures and runs the plugin that does the work, usually `bridge`.

use std::process::{Command, Output};
use std::time::Duration;

use serde_json::{Map, Value, json};
use subprocess::Call;

use super::request::{BRIDGE, Code, LATEST, Network, Result, is_name};
use crate::env::{self, EngineSettings};
use crate::identity::FURTHER;

/// The kubelet gives up on a pod sooner, after four minutes by default.
const DEADLINE: Duration = Duration::from_secs(600);

pub(super) type Config = Map<String, Value>;

/// Returns the delegate's configuration.
pub(super) fn delegated(network: &Network, subnet_env: &str) -> Result<Config> {
    let invalid = |text: &str| (Code::Configuration, text.to_owned());
    let incomplete = || {
        invalid(
            "subnet.env needs valid values for FLANNEL_NETWORK, FLANNEL_SUBNET, FLANNEL_MTU and FLANNEL_IPMASQ",
        )
    };
    let settings = EngineSettings::parse(subnet_env).ok_or_else(incomplete)?;
    let networks = env::networks(subnet_env)
        .filter(|all| !all.is_empty())
        .ok_or_else(incomplete)?;

    let mut ipam = network.ipam.clone().unwrap_or_default();
    ipam.retain(|_, value| !value.is_null());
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
        // The usual bridge may have the address of a former cluster or of the runtime's own network.
        if config.get("bridge").is_none_or(|name| name == BRIDGE) && !subnet_env.contains(FURTHER) {
            config.entry("forceAddress").or_insert(true.into());
        }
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

/// Passes this call on. Returns whether the delegate succeeded. That has printed the answer.
pub(super) fn hand_over(config: Config) -> Result<bool> {
    let input = json!(config).to_string();
    let call = Call::new(program(&config)?, DEADLINE).input(input.as_bytes());
    let output = call.inherit_output().blocking_output();
    Ok(output.map_err(cannot_run)?.status.success())
}

/// Returns the versions of CNI that the delegate says it speaks.
pub(super) fn versions(config: &Config) -> Result<Vec<String>> {
    let answer = call(config, &[("CNI_COMMAND", "VERSION")])?.stdout;
    let answer: Value = serde_json::from_slice(&answer).unwrap_or_default();
    Ok(serde_json::from_value(answer["supportedVersions"].clone()).unwrap_or_default())
}

/// Passes `STATUS` or `GC` on, unless the delegate is older than these commands.
pub(super) fn hand_over_if_known(config: Config) -> Result<bool> {
    if versions(&config)?.contains(&LATEST.into()) {
        return hand_over(config);
    }
    Ok(true)
}

/// Runs the delegate with these variables in place of our own.
pub(super) fn call(config: &Config, variables: &[(&str, &str)]) -> Result<Output> {
    let mut command = program(config)?;
    command.envs(variables.iter().copied());
    let input = json!(config).to_string();
    let call = Call::new(command, DEADLINE).input(input.as_bytes());
    call.blocking_output().map_err(cannot_run)
}

fn cannot_run(error: std::io::Error) -> (Code, String) {
    (Code::Io, format!("cannot run {error}"))
}

fn program(config: &Config) -> Result<Command> {
    let name = config.get("type").and_then(Value::as_str);
    let name = name.filter(|name| is_name(name) && *name != "flannel");
    let name = name.ok_or((
        Code::Configuration,
        "delegate.type must be the name of another plugin".into(),
    ))?;
    let path = std::env::var_os("CNI_PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).filter(|dir| !dir.is_empty());
    let program = dirs.map(|dir| dir.join(name)).find(|file| file.is_file());
    let missing =
        format!("the CNI plugin {name} is not in {path:?}: install containernetworking-plugins");
    Ok(Command::new(program.ok_or((Code::Environment, missing))?))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
mod tests {
    use super::*;

    const ENV: &str = "FLANNEL_NETWORK=10.5.0.0/16,10.7.0.0/16\nFLANNEL_SUBNET=10.5.1.1/24\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=true\n";

    fn complete(network: Value, env: &str) -> Result<Value> {
        delegated(
            &Network::decode(network.to_string().as_bytes()).unwrap(),
            env,
        )
        .map(Value::from)
    }

    #[test]
    fn the_delegate_gets_what_flannels_plugin_gives_it() {
        let network = json!({
            "name": "cbr0", "cniVersion": "0.3.1", "type": "flannel", "runtimeConfig": {"mac": "02:00:00:00:00:01"},
            "Delegate": {"hairpinMode": true, "mtu": 1400}, "ipam": {"routes": [{"dst": "10.96.0.0/12"}]},
        });
        let expected = json!({
            "name": "cbr0", "cniVersion": "0.3.1", "type": "bridge", "runtimeConfig": {"mac": "02:00:00:00:00:01"},
            "hairpinMode": true, "mtu": 1400, "isGateway": true, "forceAddress": true, "ipMasq": false,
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
