//! Translates `POST /build?version=2` into a request for BuildKit.

use std::collections::BTreeMap;
use std::net::IpAddr;

use engine::Chunks;
use engine_types::container::HostConfig;
use engine_types::{Error, Result};
use registry::Credentials;

use crate::options::{BuildOptions, BuildkitOptions};

/// `gateways` are the addresses of `host-gateway`.
pub(crate) fn request(
    context: Chunks,
    options: BuildOptions,
    more: BuildkitOptions,
    gateways: &[IpAddr],
) -> Result<buildkit::Request> {
    check_supported(&options)?;
    let mut attributes = frontend_attributes(&options, gateways)?;
    if !matches!(more.remote.as_str(), "" | "client-session") {
        attributes.insert("context".into(), more.remote.clone());
    }
    let mut outputs = more.outputs;
    if outputs.is_empty() {
        outputs.push(("moby".into(), BTreeMap::new()));
    }
    outputs.retain(|(kind, _)| kind != "cacheonly");
    if !options.tags.is_empty() {
        for (_, attributes) in &mut outputs {
            attributes.insert("name".into(), options.tags.join(","));
        }
    }
    let mut logins = BTreeMap::new();
    for (registry, header) in options.logins {
        logins.insert(registry, Credentials::from_header(&header)?);
    }
    Ok(buildkit::Request {
        attributes,
        outputs,
        session: more.session,
        logins,
        context: more.remote.is_empty().then_some(context),
    })
}

/// Refuses the parameters that only the classic builder has.
fn check_supported(options: &BuildOptions) -> Result<()> {
    let limits = &options.host.resources;
    for (parameter, is_given) in [
        ("squash", options.squash),
        ("memory", limits.memory > 0),
        ("memswap", limits.memory_swap > 0),
        ("cpushares", limits.cpu_shares > 0),
        ("cpuperiod", limits.cpu_period > 0),
        ("cpuquota", limits.cpu_quota > 0),
        ("cpusetcpus", !limits.cpuset_cpus.is_empty()),
        ("cpusetmems", !limits.cpuset_mems.is_empty()),
        ("cgroupparent", !limits.cgroup_parent.is_empty()),
    ] {
        if is_given {
            return Err(Error::invalid(format!(
                "the parameter {parameter} is not supported by BuildKit: leave it out, or build with DOCKER_BUILDKIT=0"
            )));
        }
    }
    Ok(())
}

fn frontend_attributes(
    options: &BuildOptions,
    gateways: &[IpAddr],
) -> Result<BTreeMap<String, String>> {
    let host = &options.host;
    let mut attributes = BTreeMap::new();
    for (key, value) in [
        ("filename", options.dockerfile.clone()),
        ("target", options.target.clone()),
        ("platform", options.platform.clone()),
        ("cache-from", options.cache_from.join(",")),
        ("force-network-mode", network_mode(host)?.to_owned()),
        ("add-hosts", extra_hosts(host, gateways)),
        ("ulimit", ulimits(host)),
    ] {
        if !value.is_empty() {
            attributes.insert(key.to_owned(), value);
        }
    }
    if options.no_cache {
        attributes.insert("no-cache".into(), String::new());
    }
    if options.pull {
        attributes.insert("image-resolve-mode".into(), "pull".into());
    }
    if host.shm_size > 0 {
        attributes.insert("shm-size".into(), host.shm_size.to_string());
    }
    for (prefix, values) in [("build-arg", &options.args), ("label", &options.labels)] {
        for (key, value) in values {
            attributes.insert(format!("{prefix}:{key}"), value.clone());
        }
    }
    Ok(attributes)
}

fn network_mode(host: &HostConfig) -> Result<&str> {
    match host.network_mode.as_str() {
        "" | "default" => Ok(""),
        mode @ ("host" | "none") => Ok(mode),
        other => Err(Error::invalid(format!(
            "network mode {other:?} not supported by buildkit"
        ))),
    }
}

fn extra_hosts(host: &HostConfig, gateways: &[IpAddr]) -> String {
    let mut hosts = Vec::new();
    for entry in host.extra_hosts.iter().flatten() {
        if let Some((name, "host-gateway")) = entry.split_once(':') {
            hosts.extend(gateways.iter().map(|ip| format!("{name}={ip}")));
        } else {
            hosts.push(entry.replacen(':', "=", 1));
        }
    }
    hosts.join(",")
}

fn ulimits(host: &HostConfig) -> String {
    let mut ulimits = Vec::new();
    for limit in host.resources.ulimits.iter().flatten() {
        ulimits.push(format!("{}={}:{}", limit.name, limit.soft, limit.hard));
    }
    ulimits.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_the_classic_builder_are_refused() {
        let mut options = BuildOptions::default();
        assert_eq!(check_supported(&options), Ok(()));
        options.host.resources.memory = 1 << 30;
        let error = check_supported(&options).unwrap_err();
        assert!(error.message.contains("parameter memory"), "{error}");
    }
}
