//! Mounts of a container: `/proc`, `/sys` and the like, files in `/etc`, and the user's binds, volumes and tmpfs.

use std::path::Path;

use rustix::fs::StatVfsMountFlags;
use serde_json::{Value, json};

use super::facts::Facts;
use super::security::security_flag;
use crate::model::mount::{ContainerMount, Submounts};
use crate::model::record::Record;

/// Docker's default for `--shm-size`.
const SHM_SIZE: i64 = 64 << 20;

/// Folder in the container's data folder where a shareable `/dev/shm` is mounted.
pub(crate) const SHM_DIR: &str = "shm";

pub(crate) fn list(record: &Record, facts: &Facts<'_>) -> Vec<Value> {
    let host = &record.host_config;
    let mut mounts = system(record);
    mounts.extend(ipc(record, facts));
    // A user's `/dev` has its own `pts`, `shm` and `mqueue`.
    if record.mounts.iter().any(|m| m.point.destination == "/dev") {
        mounts.retain(|mount| {
            let target = mount["destination"].as_str().unwrap_or_default();
            !target.starts_with("/dev/")
        });
    }
    for file in ["resolv.conf", "hostname", "hosts"] {
        let target = format!("/etc/{file}");
        if record.mounts.iter().any(|m| m.point.destination == target) {
            continue;
        }
        let dir = if file == "hostname" {
            facts.data_dir
        } else {
            facts.network_dir
        };
        mounts.push(bind(&dir.join(file), &target, host.readonly_rootfs));
    }
    if let Some(init) = &facts.init {
        mounts.push(bind(init, "/sbin/docker-init", true));
    }
    let mut own: Vec<&ContainerMount> = record.mounts.iter().collect();
    // Outer mounts come before inner ones.
    own.sort_by_key(|m| Path::new(&m.point.destination).components().count());
    mounts.extend(
        own.into_iter()
            .map(|m| user_mount(m, facts.recursive_read_only)),
    );
    // A user's mount replaces the system's mount at the same path.
    let mut seen = std::collections::BTreeSet::new();
    let mut kept: Vec<Value> = mounts
        .into_iter()
        .rev()
        .filter(|mount| seen.insert(mount["destination"].as_str().unwrap_or_default().to_owned()))
        .collect();
    kept.reverse();
    kept
}

fn system(record: &Record) -> Vec<Value> {
    let privileged = record.host_config.privileged;
    let writable_cgroups = security_flag(&record.host_config, "writable-cgroups");
    let options = |writable: bool| {
        let options = ["nosuid", "noexec", "nodev", "ro"];
        let count = if writable { 3 } else { 4 };
        options[..count].to_vec()
    };
    vec![
        json!({"destination": "/proc", "type": "proc", "source": "proc",
               "options": ["nosuid", "noexec", "nodev"]}),
        json!({"destination": "/dev", "type": "tmpfs", "source": "tmpfs",
               "options": ["nosuid", "strictatime", "mode=755", "size=65536k"]}),
        json!({"destination": "/dev/pts", "type": "devpts", "source": "devpts",
               "options": ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"]}),
        json!({"destination": "/sys", "type": "sysfs", "source": "sysfs",
               "options": options(privileged)}),
        json!({"destination": "/sys/fs/cgroup", "type": "cgroup", "source": "cgroup",
               "options": options(writable_cgroups.unwrap_or(privileged))}),
    ]
}

/// `/dev/shm` and `/dev/mqueue`, which depend on the IPC namespace.
fn ipc(record: &Record, facts: &Facts<'_>) -> Vec<Value> {
    let host = &record.host_config;
    let mqueue = json!({"destination": "/dev/mqueue", "type": "mqueue", "source": "mqueue",
                        "options": ["nosuid", "noexec", "nodev"]});
    match host.ipc_mode.as_str() {
        "host" => ["/dev/mqueue", "/dev/shm"]
            .into_iter()
            .filter(|path| Path::new(path).is_dir())
            .map(|path| bind(Path::new(path), path, false))
            .collect(),
        "none" => vec![mqueue],
        mode => {
            let shared = match mode.strip_prefix("container:") {
                Some(other) => facts.data_dir.with_file_name(other),
                None => facts.data_dir.to_owned(),
            };
            let shm = if mode == "shareable" || mode.starts_with("container:") {
                bind(&shared.join(SHM_DIR), "/dev/shm", false)
            } else {
                json!({"destination": "/dev/shm", "type": "tmpfs", "source": "shm",
                       "options": ["nosuid", "noexec", "nodev", "mode=1777", shm_size(host.shm_size)]})
            };
            vec![mqueue, shm]
        }
    }
}

pub(crate) fn shm_size(bytes: i64) -> String {
    format!("size={}", if bytes > 0 { bytes } else { SHM_SIZE })
}

fn bind(source: &Path, target: &str, readonly: bool) -> Value {
    let mut options = vec!["rbind", "rprivate"];
    if readonly {
        options.push("ro");
    }
    json!({"destination": target, "type": "bind", "source": source, "options": options})
}

fn user_mount(mounted: &ContainerMount, recursive_read_only: bool) -> Value {
    let point = &mounted.point;
    let access = if point.rw { "rw" } else { "ro" };
    if point.r#type == "tmpfs" {
        let mut options = vec!["noexec", "nosuid", "nodev", access]
            .into_iter()
            .map(str::to_owned)
            .collect::<Vec<_>>();
        for option in &mounted.options {
            // `exec` replaces the default `noexec`, and so on.
            options.retain(|have| have.strip_prefix("no") != Some(option));
            options.push(option.clone());
        }
        return json!({"destination": point.destination, "type": "tmpfs", "source": "tmpfs", "options": options});
    }
    let propagation = match point.propagation.as_str() {
        "" => "rprivate",
        other => other,
    };
    let kind = if mounted.non_recursive {
        "bind"
    } else {
        "rbind"
    };
    let mut options = vec![kind, propagation];
    // With "rw", runc 1.2 would make a read-only mount of the host writable.
    if !point.rw {
        let is_recursive = recursive_read_only && mounted.submounts != Submounts::Writable;
        options.push(if is_recursive { "rro" } else { "ro" });
    }
    json!({"destination": point.destination, "type": "bind", "source": point.source, "options": options})
}

/// Names the restrictions of each bind mount's source in its options. crun clears those that are not named.
pub(crate) fn keep_source_flags(spec: &mut Value) -> std::io::Result<()> {
    const NOSYMFOLLOW: StatVfsMountFlags = StatVfsMountFlags::from_bits_retain(0x2000);
    const FLAGS: [(StatVfsMountFlags, &str); 5] = [
        (StatVfsMountFlags::RDONLY, "ro"),
        (StatVfsMountFlags::NOSUID, "nosuid"),
        (StatVfsMountFlags::NODEV, "nodev"),
        (StatVfsMountFlags::NOEXEC, "noexec"),
        (NOSYMFOLLOW, "nosymfollow"),
    ];
    for mount in spec["mounts"].as_array_mut().into_iter().flatten() {
        let source = mount["source"].as_str().unwrap_or_default().to_owned();
        let Some(Value::Array(options)) = mount.get_mut("options") else {
            continue;
        };
        if !options
            .iter()
            .any(|option| option == "bind" || option == "rbind")
        {
            continue;
        }
        let flags = match rustix::fs::statvfs(source) {
            // The runtime will name it.
            Err(rustix::io::Errno::NOENT) => continue,
            found => found?.f_flag,
        };
        for (flag, name) in FLAGS {
            if flags.contains(flag) {
                options.push(name.into());
            }
        }
    }
    Ok(())
}

/// The propagation of the root file system, which must allow that of all mounts. The runtime applies it to its copy
/// of the host's mounts: unless it is recursive, the container's mounts reach the host through the other file systems.
pub(crate) fn rootfs_propagation(mounts: &[ContainerMount]) -> &'static str {
    let any = |ending: &str| mounts.iter().any(|m| m.point.propagation.ends_with(ending));
    if any("shared") {
        "shared"
    } else if any("slave") {
        "rslave"
    } else {
        "rprivate"
    }
}
