//! The namespaces of a container, its own and shared ones, and their sysctls.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::facts::Facts;
use crate::model::record::{NetworkMode, Record};
use crate::user_namespace::in_user_namespace;

pub(crate) fn list(record: &Record, facts: &Facts<'_>) -> Vec<Value> {
    let host = &record.host_config;
    let own = |kind: &str| json!({"type": kind});
    let join = |kind: &str, pid: i32| {
        let file = if kind == "network" { "net" } else { kind };
        json!({"type": kind, "path": format!("/proc/{pid}/ns/{file}")})
    };
    let mut namespaces = vec![own("mount")];
    if let Some(path) = &facts.netns {
        namespaces.push(json!({"type": "network", "path": path}));
    }
    if host.uts_mode != "host" {
        namespaces.push(own("uts"));
    }
    match (host.pid_mode.as_str(), facts.joined.pid) {
        ("host", _) => {}
        (_, Some(pid)) => namespaces.push(join("pid", pid)),
        _ => namespaces.push(own("pid")),
    }
    match (host.ipc_mode.as_str(), facts.joined.ipc) {
        ("host", _) => {}
        (_, Some(pid)) => namespaces.push(join("ipc", pid)),
        _ => namespaces.push(own("ipc")),
    }
    if private_cgroupns(record, facts.cgroup_v2) {
        namespaces.push(own("cgroup"));
    }
    namespaces
}

/// Docker's default is a private cgroup namespace with version 2, and the host's with version 1.
fn private_cgroupns(record: &Record, cgroup_v2: bool) -> bool {
    match record.host_config.cgroupns_mode.as_str() {
        "private" => true,
        "host" => false,
        _ => cgroup_v2,
    }
}

/// Docker's defaults for private network namespaces, then the container's own sysctls.
pub(crate) fn sysctls(record: &Record) -> BTreeMap<String, String> {
    let mut sysctls = BTreeMap::new();
    let private = matches!(
        record.network_mode(),
        NetworkMode::None | NetworkMode::Network(_)
    );
    if private {
        sysctls.insert("net.ipv4.ip_unprivileged_port_start".into(), "0".into());
        // The kernel refuses a range with groups that the user namespace does not map.
        if !in_user_namespace() {
            sysctls.insert("net.ipv4.ping_group_range".into(), "0 2147483647".into());
        }
    }
    if !record.config.domainname.is_empty() && record.host_config.uts_mode != "host" {
        sysctls.insert(
            "kernel.domainname".to_owned(),
            record.config.domainname.clone(),
        );
    }
    sysctls.extend(record.host_config.sysctls.clone().unwrap_or_default());
    let early = sysctls_before_links(record);
    sysctls.retain(|name, _| !early.contains_key(name));
    sysctls
}

/// The container's sysctls that its sandbox gets before any link. Set by the runtime, this one would give a link-local address to the
/// links that have only IPv4, and so open a way past all rules for IPv4.
pub(crate) fn sysctls_before_links(record: &Record) -> BTreeMap<String, String> {
    let mut sysctls = record.host_config.sysctls.clone().unwrap_or_default();
    sysctls.retain(|name, value| {
        name.replace('/', ".") == "net.ipv6.conf.all.disable_ipv6"
            && value == "0"
            && matches!(record.network_mode(), NetworkMode::Network(_))
    });
    sysctls
}
