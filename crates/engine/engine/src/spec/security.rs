//! Security options (`--security-opt`), and paths in `/proc` and `/sys` that are hidden or read-only.

use engine_types::container::HostConfig;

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

/// The masked and the read-only paths of a container: its own, or Docker's defaults.
pub(crate) fn hidden_paths(host: &HostConfig) -> (Option<Vec<String>>, Option<Vec<String>>) {
    let paths = |own: &Option<Vec<String>>, default: &[&str]| {
        let default = || default.iter().map(|path| (*path).to_owned()).collect();
        let own = own.clone();
        if host.privileged {
            own
        } else {
            Some(own.unwrap_or_else(default))
        }
    };
    let masked = paths(&host.masked_paths, MASKED);
    (masked, paths(&host.readonly_paths, READONLY))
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
    values.next_back().map(|value| value != "false")
}

pub(crate) fn no_new_privileges(host: &HostConfig, defaults: &Defaults) -> bool {
    security_flag(host, "no-new-privileges").unwrap_or(defaults.no_new_privileges)
}
