//! Reads daemon.json into [`Options`], beside the flags.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, bail};
use serde_json::Value;

use super::flags::{FLAGS, Flag};
use super::options::Options;
use super::proxies::mask_credentials;

/// Keys that are no flags, and why they have no effect.
const IGNORED_KEYS: &[(&str, &str)] = &[
    ("builder", "BuildKit runs with its own defaults"),
    (
        "deprecated-key-path",
        "the engine's id is kept in its data root",
    ),
    (
        "min-api-version",
        "clients from version 1.24 of the API are always served",
    ),
    (
        "swarm-raft-election-tick",
        "the cluster object has the managers' settings",
    ),
    (
        "swarm-raft-heartbeat-tick",
        "the cluster object has the managers' settings",
    ),
];

/// Adds the file's options to those from flags, and returns warnings about keys without effect. Like dockerd, refuses an option
/// that is given in both places.
pub fn merge(options: &mut Options, path: &Path, must_exist: bool) -> Result<Vec<String>> {
    let text = match disk::read_text(path) {
        Ok(text) => text,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound && !must_exist => return Ok(Vec::new()),
        Err(e) => return Err(e.into()),
    };
    // Such a value would name another path or password than was meant.
    if let Some(line) = text.lines().position(|line| line.contains('\u{fffd}')) {
        bail!("line {} is not valid UTF-8", line + 1);
    }
    if text.trim().is_empty() {
        return Ok(Vec::new());
    }
    let mut warnings = Vec::new();
    let mut file = BTreeMap::new();
    for (key, value) in serde_json::from_value::<BTreeMap<String, Value>>(disk::parse_json(&text)?)?
    {
        match (IGNORED_KEYS.iter().find(|(name, _)| *name == key), value) {
            (Some((_, why)), _) => {
                warnings.push(format!("{key} in {} has no effect: {why}", path.display()))
            }
            // An unknown object is a group of options, such as "proxies".
            (_, Value::Object(group)) if flag(&key).is_none() => file.extend(group),
            (_, Value::Null) => {}
            (_, value) => drop(file.insert(key, value)),
        }
    }
    if file.contains_key("swarm-endpoint-reserves-limits") {
        bail!(
            "swarm-endpoint-reserves-limits is no longer a setting: remove it, and reserve a container's memory with --memory-reservation"
        );
    }
    let unknown: Vec<_> = file
        .keys()
        .filter(|key| flag(key).is_none())
        .cloned()
        .collect();
    if !unknown.is_empty() {
        bail!(
            "the following directives don't match any configuration option: {}",
            unknown.join(", ")
        );
    }
    let mut conflicts = Vec::new();
    for (key, value) in &file {
        let Some(flag) = flag(key) else { continue };
        let values = as_flag_values(flag.key_name(), value, &mut warnings)?;
        // Runtimes are the one list that dockerd merges. A unit file's `-H fd://` must not keep the file from naming more hosts.
        let is_merged = match flag.key_name() {
            "runtimes" => true,
            "hosts" => options.list("hosts") == ["fd://"],
            _ => false,
        };
        if is_merged {
            options.0.entry(flag.key_name()).or_default().extend(values);
        } else if let Some(from_flag) = options.0.get(flag.key_name()) {
            let shown = |values: &[String]| {
                let values: Vec<_> = values.iter().map(|v| mask_credentials(v)).collect();
                values.join(",")
            };
            conflicts.push(format!(
                "{key}: (from flag: {}, from file: {})",
                shown(from_flag),
                shown(&values)
            ));
        } else {
            options.0.insert(flag.key_name(), values);
        }
    }
    if !conflicts.is_empty() {
        bail!(
            "the following directives are specified both as a flag and in the configuration file: {}",
            conflicts.join(", ")
        );
    }
    Ok(warnings)
}

fn flag(key: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|f| f.key_name() == key || f.name == key)
}

/// Converts a value of the file to what the user would write behind the flag.
pub(super) fn as_flag_values(
    key: &str,
    value: &Value,
    warnings: &mut Vec<String>,
) -> Result<Vec<String>> {
    let scalar = |value: &Value| match value {
        Value::String(text) => Ok(text.clone()),
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
        _ => bail!("{key}: unexpected value {value}"),
    };
    match (key, value) {
        ("default-address-pools", Value::Array(pools)) => pools
            .iter()
            .map(|pool| {
                let (base, size) = (field(pool, "base"), field(pool, "size"));
                Ok(format!("base={},size={}", scalar(&base)?, scalar(&size)?))
            })
            .collect(),
        ("default-network-opts", Value::Object(drivers)) => {
            let mut values = Vec::new();
            for (driver, options) in drivers {
                let Value::Object(options) = options else {
                    bail!("{key}: unexpected value {options}");
                };
                for (name, value) in options {
                    values.push(format!("{driver}={name}={}", scalar(value)?));
                }
            }
            Ok(values)
        }
        ("runtimes", Value::Object(runtimes)) => {
            let mut values = Vec::new();
            for (name, runtime) in runtimes {
                match field(runtime, "path") {
                    Value::Null => warnings.push(format!(
                        "runtime {name} is ignored: it has no path, and containerd shims are not supported"
                    )),
                    path => values.push(format!("{name}={}", scalar(&path)?)),
                }
                let arguments = field(runtime, "runtimeArgs");
                if arguments.as_array().is_some_and(|a| !a.is_empty()) {
                    warnings.push(format!(
                        "runtimeArgs of runtime {name} have no effect: set its path to a script that adds them"
                    ));
                }
            }
            Ok(values)
        }
        ("default-ulimits", Value::Object(ulimits)) => ulimits
            .iter()
            .map(|(name, ulimit)| {
                let limit = |name| match field(ulimit, name) {
                    Value::Null if ulimit.is_object() => Ok("0".into()),
                    value => scalar(&value),
                };
                Ok(format!("{name}={}:{}", limit("Soft")?, limit("Hard")?))
            })
            .collect(),
        (_, Value::Array(items)) => items.iter().map(scalar).collect(),
        (_, Value::Object(map)) => map
            .iter()
            .map(|(name, value)| Ok(format!("{name}={}", scalar(value)?)))
            .collect(),
        (_, value) => Ok(vec![scalar(value)?]),
    }
}

/// Finds a field without regard to case, as Go does.
fn field(object: &Value, name: &str) -> Value {
    let fields = object.as_object().into_iter().flatten();
    let mut found = fields.filter(|(key, _)| key.eq_ignore_ascii_case(name));
    found.next().map_or(Value::Null, |(_, value)| value.clone())
}
