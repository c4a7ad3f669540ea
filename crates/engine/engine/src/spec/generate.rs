//! Generates the runtime's configuration.

use engine_types::Result;
use serde_json::{Value, json};

use super::devices::Device;
use super::environment::environment;
use super::facts::Facts;
use super::security::{hidden_paths, no_new_privileges};
use super::{capabilities, mounts, namespaces, resources, seccomp, split_filter};
use crate::model::record::Record;
use crate::runtime::cgroup;

pub(crate) fn generate(record: &Record, facts: &Facts<'_>) -> Result<Value> {
    let host = &record.host_config;
    let capabilities = capabilities::effective(host)?;
    let mut linux = json!({
        "namespaces": namespaces::list(record, facts),
        "cgroupsPath": cgroup::path(host, facts.cgroup_parent, facts.id),
        "resources": resources::limits(&host.resources, host.privileged, &facts.devices)?,
        "rootfsPropagation": mounts::rootfs_propagation(&record.mounts),
    });
    if !facts.devices.is_empty() {
        linux["devices"] = facts.devices.iter().map(Device::node).collect();
    }
    if !host.privileged {
        let (masked, readonly) = hidden_paths(host);
        linux["maskedPaths"] = json!(masked);
        linux["readonlyPaths"] = json!(readonly);
    }
    if let Some(filter) = seccomp::filter(host, &capabilities, &facts.defaults.seccomp)? {
        linux["seccomp"] = filter;
    }
    let sysctls = namespaces::sysctls(record);
    if !sysctls.is_empty() {
        linux["sysctl"] = json!(sysctls);
    }
    let mut spec = json!({
        "ociVersion": "1.0.2",
        "process": process(record, facts, &capabilities),
        "root": {"path": facts.rootfs, "readonly": host.readonly_rootfs},
        "mounts": mounts::list(record, facts),
        "linux": linux,
    });
    if host.uts_mode != "host" {
        spec["hostname"] = json!(facts.hostname);
    }
    if let Some(annotations) = &host.annotations {
        let mut annotations = annotations.clone();
        annotations.remove(split_filter::MARK);
        spec["annotations"] = json!(annotations);
    }
    Ok(spec)
}

fn process(record: &Record, facts: &Facts<'_>, capabilities: &[String]) -> Value {
    let config = &record.config;
    let host = &record.host_config;
    let mut argv = record.argv();
    if facts.init.is_some() {
        argv.splice(0..0, ["/sbin/docker-init".to_owned(), "--".to_owned()]);
    }
    let mut process = json!({
        "terminal": config.tty,
        "user": facts.user.spec(),
        "args": argv,
        "env": environment(record, &facts.hostname, &facts.links),
        "cwd": if config.working_dir.is_empty() { "/" } else { &config.working_dir },
        "capabilities": capabilities::sets(capabilities),
        "noNewPrivileges": no_new_privileges(host, facts.defaults),
        "oomScoreAdj": host.oom_score_adj,
    });
    if let Some(profile) = &facts.apparmor {
        process["apparmorProfile"] = json!(profile);
    }
    if let Some([height, width]) = host.console_size.as_deref()
        && config.tty
        && (*height, *width) != (0, 0)
    {
        process["consoleSize"] = json!({"height": height, "width": width});
    }
    let limits = resources::rlimits(&host.resources, &facts.defaults.ulimits);
    if !limits.is_empty() {
        process["rlimits"] = json!(limits);
    }
    process
}
