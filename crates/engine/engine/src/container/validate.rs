//! Defaults and checks for a container's configuration, as in Docker.

use std::path::Path;

use engine_types::container::{HealthConfig, HostConfig};
use engine_types::limits::{MAX_ENTRIES, MAX_NAME};
use engine_types::syntax::{parse_bool, parse_extra_host};
use engine_types::{Error, PortMap, PortSet, Result};

use crate::config::Defaults;
use crate::model::record::{NetworkMode, Record};
use crate::runtime::{cgroup, signal};
use crate::spec::{capabilities, resources, seccomp};

/// Fills in defaults. `network` is the daemon's default network.
pub(crate) fn set_defaults(record: &mut Record, network: &str, own: &Defaults) -> Result<()> {
    let host = &mut record.host_config;
    if matches!(host.network_mode.as_str(), "" | "default") {
        host.network_mode = network.to_owned();
    }
    if host.ipc_mode.is_empty() {
        host.ipc_mode.clone_from(&own.ipc_mode);
    }
    if host.log_config.r#type.is_empty() {
        host.log_config.r#type.clone_from(&own.log.r#type);
    }
    if host.cgroupns_mode.is_empty() {
        let mode = match own.cgroupns_mode.as_str() {
            "" if cgroup::is_v2() => "private",
            "" => "host",
            // With cgroup version 1, a privileged container is in the host's namespace unless it asks.
            _ if host.privileged && !cgroup::is_v2() => "host",
            mode => mode,
        };
        host.cgroupns_mode = mode.to_owned();
    }
    // An SELinux label would keep such a container from the host's processes and files. Docker notes that even without SELinux.
    let shares_host = host.privileged || host.ipc_mode == "host" || host.pid_mode == "host";
    let mut options = host.security_opt.iter().flatten();
    if shares_host && !options.any(|option| option.starts_with("label=")) {
        let options = host.security_opt.get_or_insert_default();
        options.push("label=disable".to_owned());
    }
    if host.restart_policy.name.is_empty() {
        host.restart_policy.name = "no".to_owned();
    }
    if host.shm_size < 0 {
        return Err(Error::invalid("SHM size can not be less than 0"));
    }
    if host.shm_size == 0 {
        host.shm_size = own.shm_size;
    }
    let resources = &mut host.resources;
    if resources.memory > 0 && resources.memory_swap == 0 {
        resources.memory_swap = resources.memory.saturating_mul(2);
    }
    if resources.pids_limit.is_some_and(|limit| limit <= 0) {
        resources.pids_limit = None;
    }
    Ok(())
}

/// Checks the settings that depend on no file of the host and on no other container.
pub(crate) fn check_settings(record: &Record, own: &Defaults) -> Result<()> {
    let host = &record.host_config;
    check_program(&record.argv())?;
    if !record.config.stop_signal.is_empty() {
        signal::parse(&record.config.stop_signal)?;
    }
    if let Some(health) = &record.config.healthcheck {
        check_health(health)?;
    }
    resources::validate(&host.resources)?;
    seccomp::filter(host, &capabilities::effective(host)?, &own.seccomp)?;
    check_modes(host)?;
    let ranges = cnm::ports::published(&record.published_ports())?.len();
    if ranges > MAX_ENTRIES {
        return Err(Error::invalid(format!(
            "{ranges} ports are published one by one: the limit is {MAX_ENTRIES}. Name the host's ports of a range, as in -p 10000-20000:10000-20000"
        )));
    }
    check_restart(host)
}

/// Refuses a program whose name is longer than any path. The runtime would hang while it reports that name.
pub(crate) fn check_program(argv: &[String]) -> Result<()> {
    let length = argv.first().map_or(0, String::len);
    if length > MAX_NAME {
        return Err(Error::invalid(format!(
            "the command's first word has {length} bytes: the limit is {MAX_NAME}. To run a script, pass it to sh -c"
        )));
    }
    Ok(())
}

fn check_modes(host: &HostConfig) -> Result<()> {
    let invalid =
        |what: &str, value: &str| Err(Error::invalid(format!("invalid {what} mode: {value}")));
    match host.ipc_mode.as_str() {
        "private" | "host" | "shareable" | "none" => {}
        mode if mode.starts_with("container:") => {}
        other => return invalid("IPC", other),
    }
    match host.pid_mode.as_str() {
        "" | "host" => {}
        mode if mode.starts_with("container:") => {}
        other => return invalid("PID", other),
    }
    if !matches!(host.uts_mode.as_str(), "" | "host") {
        return invalid("UTS", &host.uts_mode);
    }
    if !matches!(host.cgroupns_mode.as_str(), "" | "private" | "host") {
        return invalid("cgroup namespace", &host.cgroupns_mode);
    }
    if !matches!(host.userns_mode.as_str(), "" | "host") {
        return invalid("user namespace", &host.userns_mode);
    }
    if !matches!(host.isolation.as_str(), "" | "default") {
        return Err(Error::invalid(format!(
            "invalid isolation '{}' on linux",
            host.isolation
        )));
    }
    if !host.cgroup.is_empty() {
        return Err(Error::invalid(format!("invalid cgroup: {}", host.cgroup)));
    }
    if host
        .storage_opt
        .as_ref()
        .is_some_and(|options| !options.is_empty())
    {
        return Err(Error::invalid(
            "--storage-opt is supported only for overlay over xfs with 'pquota' mount option",
        ));
    }
    if host
        .annotations
        .iter()
        .flatten()
        .any(|(key, _)| key.is_empty())
    {
        return Err(Error::invalid(
            "invalid Annotations: the empty string is not permitted as an annotation key",
        ));
    }
    for option in host.security_opt.iter().flatten() {
        let (name, value) = option.split_once(['=', ':']).unwrap_or((option, "true"));
        let known = match name {
            "no-new-privileges" | "writable-cgroups" => parse_bool(value).is_some(),
            _ if name == option => {
                return Err(Error::invalid(format!(
                    "invalid --security-opt 1: {option:?}"
                )));
            }
            "seccomp" | "apparmor" => true,
            // Labels have no effect on hosts without SELinux, as in Docker.
            "label" => value == "disable" || !Path::new("/sys/fs/selinux/enforce").exists(),
            _ => false,
        };
        match name {
            _ if known => {}
            "label" => {
                return Err(Error::not_implemented(
                    "SELinux labels are not supported by this engine: leave label out, or say label=disable",
                ));
            }
            _ => {
                return Err(Error::invalid(format!(
                    "invalid --security-opt 2: {option:?}"
                )));
            }
        }
    }
    Ok(())
}

/// Refuses the invalid addresses and ports with which the container could never start. Others are ignored, as in Docker 28.
pub(crate) fn check_addresses(record: &Record) -> Result<()> {
    let host = &record.host_config;
    let config = &record.config;
    if let Some(server) = host.dns.iter().flatten().find(|server| !server.is_valid()) {
        return Err(Error::invalid(format!("bad nameserver address {server}")));
    }
    for entry in host.extra_hosts.iter().flatten() {
        parse_extra_host(entry)?;
    }
    let mut invalid_ports = config.exposed_ports.iter().flat_map(PortSet::invalid_names);
    if host.publish_all_ports
        && let Some(port) = invalid_ports.next()
    {
        return Err(Error::invalid(format!(
            "invalid port specification: {port:?}"
        )));
    }
    if !matches!(record.network_mode(), NetworkMode::Network(_)) {
        return Ok(());
    }
    if config.mac_address.is_invalid() {
        return Err(Error::invalid(format!(
            "invalid MAC address: {}",
            config.mac_address
        )));
    }
    let ports = host.port_bindings.iter().flat_map(PortMap::ranges);
    let mut bindings = ports.flat_map(|range| range.value.iter().flatten());
    match bindings.find(|binding| binding.host_ip.is_invalid()) {
        Some(binding) => Err(Error::invalid(format!(
            "invalid IP address in port binding: {}",
            binding.host_ip
        ))),
        None => Ok(()),
    }
}

pub(crate) fn check_network(record: &Record) -> Result<()> {
    let host = &record.host_config;
    let config = &record.config;
    let conflict = |text: &str| Err(Error::invalid(format!("conflicting options: {text}")));
    if let NetworkMode::Container(_) = record.network_mode() {
        let set = |list: &Option<Vec<String>>| list.as_ref().is_some_and(|l| !l.is_empty());
        if !config.hostname.is_empty() {
            return conflict("hostname and the network mode");
        }
        if set(&host.links) {
            return conflict(
                "container type network can't be used with links. This would result in undefined behavior",
            );
        }
        if host.dns.as_ref().is_some_and(|dns| !dns.is_empty()) {
            return conflict("dns and the network mode");
        }
        if set(&host.extra_hosts) {
            return conflict("custom host-to-IP mapping and the network mode");
        }
        if !config.mac_address.is_empty() {
            return conflict("mac-address and the network mode");
        }
        if host.publish_all_ports || host.port_bindings.as_ref().is_some_and(|p| !p.is_empty()) {
            return conflict("port publishing and the container type network mode");
        }
        if config.exposed_ports.as_ref().is_some_and(|p| !p.is_empty()) {
            return conflict("port exposing and the container type network mode");
        }
    }
    let links = host.links.as_ref().is_some_and(|l| !l.is_empty());
    if links && record.network_mode() == NetworkMode::Host {
        return conflict(
            "host type networking can't be used with links. This would result in undefined behavior",
        );
    }
    if host.uts_mode == "host" && !config.hostname.is_empty() {
        return conflict("hostname and the UTS mode");
    }
    for sysctl in host.sysctls.iter().flatten().map(|(key, _)| key) {
        let net = sysctl.starts_with("net.");
        let known = net
            || sysctl.starts_with("fs.mqueue.")
            || matches!(
                sysctl.as_str(),
                "kernel.msgmax"
                    | "kernel.msgmnb"
                    | "kernel.msgmni"
                    | "kernel.sem"
                    | "kernel.shmall"
                    | "kernel.shmmax"
                    | "kernel.shmmni"
                    | "kernel.shm_rmid_forced"
                    | "kernel.domainname"
            );
        if !known {
            return Err(Error::invalid(format!("sysctl '{sysctl}' is not allowed")));
        }
        if net && record.network_mode() == NetworkMode::Host {
            return Err(Error::invalid(format!(
                "sysctl '{sysctl}' not allowed in host network namespace"
            )));
        }
    }
    Ok(())
}

pub(crate) fn check_restart(host: &HostConfig) -> Result<()> {
    let policy = &host.restart_policy;
    let has_count = policy.maximum_retry_count != 0;
    match policy.name.as_str() {
        "no" | "always" | "unless-stopped" if has_count => Err(Error::invalid(
            "invalid restart policy: maximum retry count can only be used with 'on-failure'",
        )),
        "on-failure" if policy.maximum_retry_count < 0 => Err(Error::invalid(
            "invalid restart policy: maximum retry count cannot be negative",
        )),
        "no" | "always" | "unless-stopped" | "on-failure" => {
            if host.auto_remove && policy.name != "no" {
                return Err(Error::invalid(
                    "can't create 'AutoRemove' container with restart policy",
                ));
            }
            Ok(())
        }
        other => Err(Error::invalid(format!(
            "invalid restart policy: unknown policy '{other}'; use one of 'no', 'always', 'on-failure', or \
             'unless-stopped'"
        ))),
    }
}

pub(crate) fn check_health(health: &HealthConfig) -> Result<()> {
    let least = 1_000_000;
    for (name, value) in [
        ("Interval", health.interval),
        ("Timeout", health.timeout),
        ("StartPeriod", health.start_period),
        ("StartInterval", health.start_interval),
    ] {
        if value != 0 && value < least {
            return Err(Error::invalid(format!(
                "{name} in Healthcheck cannot be less than 1ms"
            )));
        }
    }
    if health.retries < 0 {
        return Err(Error::invalid("Retries in Healthcheck cannot be negative"));
    }
    Ok(())
}
