//! Capabilities of a container's processes.

use std::sync::LazyLock;

use engine_types::container::HostConfig;
use engine_types::{Error, Result};
use serde_json::{Value, json};

/// All capabilities, in the kernel's order.
const ALL: &[&str] = &[
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "KILL",
    "SETGID",
    "SETUID",
    "SETPCAP",
    "LINUX_IMMUTABLE",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_ADMIN",
    "NET_RAW",
    "IPC_LOCK",
    "IPC_OWNER",
    "SYS_MODULE",
    "SYS_RAWIO",
    "SYS_CHROOT",
    "SYS_PTRACE",
    "SYS_PACCT",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_NICE",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "MKNOD",
    "LEASE",
    "AUDIT_WRITE",
    "AUDIT_CONTROL",
    "SETFCAP",
    "MAC_OVERRIDE",
    "MAC_ADMIN",
    "SYSLOG",
    "WAKE_ALARM",
    "BLOCK_SUSPEND",
    "AUDIT_READ",
    "PERFMON",
    "BPF",
    "CHECKPOINT_RESTORE",
];

/// Docker's default set.
const DEFAULT: &[&str] = &[
    "CHOWN",
    "DAC_OVERRIDE",
    "FSETID",
    "FOWNER",
    "MKNOD",
    "NET_RAW",
    "SETGID",
    "SETUID",
    "SETFCAP",
    "SETPCAP",
    "NET_BIND_SERVICE",
    "SYS_CHROOT",
    "KILL",
    "AUDIT_WRITE",
];

/// The daemon's own capabilities as a bit set. A container cannot have any others.
static HELD: LazyLock<u64> = LazyLock::new(|| {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let held = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    held.unwrap_or(u64::MAX)
});

/// The container's capabilities (`CAP_…`), in the kernel's order.
pub(crate) fn effective(host: &HostConfig) -> Result<Vec<String>> {
    select(host, *HELD)
}

fn select(host: &HostConfig, held: u64) -> Result<Vec<String>> {
    let named = |list: &Option<Vec<String>>, what: &str| {
        let known = normalize(list.as_deref().unwrap_or_default());
        known.map_err(|error| error.context(format!("invalid {what}")))
    };
    let add = named(&host.cap_add, "CapAdd")?;
    let drop = named(&host.cap_drop, "CapDrop")?;
    let spelled = |keep: &dyn Fn(&str) -> bool| {
        let held = ALL
            .iter()
            .enumerate()
            .filter(|(bit, _)| held >> bit & 1 == 1);
        let kept = held.filter(|(_, name)| keep(name));
        kept.map(|(_, name)| format!("CAP_{name}")).collect()
    };
    if host.privileged {
        return Ok(spelled(&|_| true));
    }
    let missing = |name: &&String| {
        ALL.iter()
            .position(|known| known == name)
            .is_some_and(|bit| held >> bit & 1 == 0)
    };
    if let Some(name) = add.iter().find(missing) {
        return Err(Error::invalid(format!(
            "invalid CapAdd: capability not supported by your kernel or not available in the current environment: \
             \"CAP_{name}\""
        )));
    }
    let all = |list: &[String]| list.iter().any(|c| c == "ALL");
    let has = |list: &[String], name: &str| list.iter().any(|c| c == name);
    Ok(spelled(&|name| {
        if has(&drop, name) {
            return false;
        }
        if has(&add, name) || all(&add) {
            return true;
        }
        !all(&drop) && DEFAULT.contains(&name)
    }))
}

/// The capability sets of a process. Other users than root lose them at `execve`, except those that the program's file has.
/// With `no-new-privileges`, a file gives only those that were permitted before.
pub(crate) fn sets(capabilities: &[String]) -> Value {
    json!({"bounding": capabilities, "effective": capabilities, "permitted": capabilities})
}

fn normalize(names: &[String]) -> Result<Vec<String>> {
    names
        .iter()
        .map(|name| {
            let upper = name.to_ascii_uppercase();
            let bare = upper.trim_prefix("CAP_");
            if bare == "ALL" || ALL.contains(&bare) {
                Ok(bare.to_owned())
            } else {
                Err(Error::invalid(format!(
                    "unknown capability: \"CAP_{bare}\""
                )))
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(add: &[&str], drop: &[&str], expected: usize, has: &str, expected_has: bool) {
        let own = |list: &[&str]| Some(list.iter().map(|s| (*s).to_owned()).collect());
        let host = HostConfig {
            cap_add: own(add),
            cap_drop: own(drop),
            ..HostConfig::default()
        };
        let got = select(&host, u64::MAX).unwrap();
        assert_eq!(got.len(), expected, "{add:?} {drop:?}");
        assert_eq!(got.iter().any(|c| c == has), expected_has);
    }

    #[test]
    fn add_and_drop() {
        check(&[], &[], 14, "CAP_NET_RAW", true);
        check(&["net_admin"], &[], 15, "CAP_NET_ADMIN", true);
        check(&["CAP_NET_ADMIN"], &["ALL"], 1, "CAP_NET_ADMIN", true);
        check(&["ALL"], &["SYS_ADMIN"], 40, "CAP_SYS_ADMIN", false);
        check(&[], &["net_raw"], 13, "CAP_NET_RAW", false);
        let host = HostConfig {
            cap_drop: Some(vec!["nope".to_owned()]),
            ..HostConfig::default()
        };
        assert_eq!(
            effective(&host).unwrap_err().message,
            "invalid CapDrop: unknown capability: \"CAP_NOPE\""
        );
    }

    #[test]
    fn containers_get_no_capability_that_the_daemon_lacks() {
        let held = !(1 << 24);
        let privileged = HostConfig {
            privileged: true,
            ..HostConfig::default()
        };
        let got = select(&privileged, held).unwrap();
        assert_eq!(got.len(), 40);
        assert!(!got.contains(&"CAP_SYS_RESOURCE".to_owned()));
        let asked = HostConfig {
            cap_add: Some(vec!["sys_resource".to_owned()]),
            ..HostConfig::default()
        };
        let error = select(&asked, held).unwrap_err().message;
        assert!(
            error.ends_with("environment: \"CAP_SYS_RESOURCE\""),
            "{error}"
        );
    }
}
