//! Security options (`--security-opt`), and paths in `/proc` and `/sys` that are hidden or read-only.

use std::path::Path;
use std::sync::LazyLock;

use engine_types::container::HostConfig;
use engine_types::syntax::parse_bool;

use super::capabilities;
use crate::config::Defaults;

const MASKED: &[&str] = &[
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];

const READONLY: &[&str] = &[
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

/// Returns the folders with each CPU's thermal throttling counters, which are a side channel.
fn thermal_throttle_paths(cpus: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(cpus).into_iter().flatten().flatten();
    let folders = entries.map(|cpu| cpu.path().join("thermal_throttle"));
    let existing = folders.filter(|folder| folder.exists());
    let mut paths = Vec::from_iter(existing.map(|folder| folder.display().to_string()));
    paths.sort();
    paths
}

/// The masked and the read-only paths of a container: its own, or Docker's defaults.
pub(crate) fn hidden_paths(host: &HostConfig) -> (Option<Vec<String>>, Option<Vec<String>>) {
    static THERMAL: LazyLock<Vec<String>> =
        LazyLock::new(|| thermal_throttle_paths("/sys/devices/system/cpu".as_ref()));
    let paths = |own: &Option<Vec<String>>, default: &[&str]| {
        let default = || default.iter().map(|path| (*path).to_owned()).collect();
        let own = own.clone();
        if host.privileged {
            own
        } else {
            Some(own.unwrap_or_else(default))
        }
    };
    let mut masked = MASKED.to_vec();
    masked.extend(THERMAL.iter().map(String::as_str));
    let masked = paths(&host.masked_paths, &masked);
    (masked, paths(&host.readonly_paths, READONLY))
}

/// Whether the container's programs may change the links, routes, firewall or sysctls of their network namespace.
pub(crate) fn may_change_network(host: &HostConfig) -> bool {
    let capabilities = capabilities::effective(host).unwrap_or_default();
    let has = |name| capabilities.iter().any(|held| held == name);
    let read_only = hidden_paths(host).1.unwrap_or_default();
    // The second capability can mount /proc/sys again.
    has("CAP_NET_ADMIN")
        || has("CAP_SYS_ADMIN")
        || !read_only.iter().any(|path| path == "/proc/sys")
}

/// The value of a boolean security option (`name`, `name:true`, `name=false`). `None` if it is not given.
pub(crate) fn security_flag(host: &HostConfig, name: &str) -> Option<bool> {
    let options = host.security_opt.iter().flatten();
    let mut values = options.filter_map(|option| {
        option
            .strip_prefix(name)?
            .strip_prefix(['=', ':'])
            .or(Some("true"))
    });
    values
        .next_back()
        .map(|value| parse_bool(value) != Some(false))
}

pub(crate) fn no_new_privileges(host: &HostConfig, defaults: &Defaults) -> bool {
    security_flag(host, "no-new-privileges").unwrap_or(defaults.no_new_privileges)
}
