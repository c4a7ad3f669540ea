//! Turns the labels of [`swarm::devices`] into a container's settings, and finds this host's devices.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use engine_types::container::{DeviceMapping, HostConfig};
use engine_types::syntax::parse_bool;
use engine_types::{Error, Result};
use serde_json::json;
use swarm::devices::{self, Device, PID, PRIVILEGED, SHM_SIZE};

/// These repeat other devices, or are no hardware.
const SKIPPED: [&str; 9] = [
    "block",
    "by-diskseq",
    "char",
    "cpu",
    "fd",
    "hugepages",
    "mqueue",
    "pts",
    "shm",
];
/// As deep as `/dev/bus/usb/001/002`.
const MAX_DEPTH: usize = 4;
/// The list has to fit among the engine's labels. The deepest paths are left out first.
const MAX_BYTES: usize = 32 << 10;

/// Applies the labels of a service's containers.
pub fn apply(labels: &BTreeMap<String, String>, host: &mut HostConfig) -> Result<()> {
    let invalid = |label: &str, value: &str, wanted: &str| {
        Error::invalid(format!("label {label} must be {wanted}, not {value:?}"))
    };
    if let Some(value) = labels.get(PRIVILEGED) {
        host.privileged =
            parse_bool(value).ok_or_else(|| invalid(PRIVILEGED, value, "true or false"))?;
    }
    if let Some(value) = labels.get(PID) {
        if value != "host" {
            return Err(invalid(PID, value, "host"));
        }
        host.pid_mode.clone_from(value);
    }
    if let Some(value) = labels.get(SHM_SIZE) {
        let size = engine::parse_size(value).ok().filter(|size| *size > 0);
        host.shm_size = size.ok_or_else(|| invalid(SHM_SIZE, value, "a size such as 256m"))?;
    }
    let resources = &mut host.resources;
    for device in devices::parse(labels).map_err(Error::invalid)? {
        match device {
            Device::Path {
                on_host,
                in_container,
                access,
            } => {
                resources
                    .devices
                    .get_or_insert_default()
                    .push(DeviceMapping {
                        path_on_host: on_host,
                        path_in_container: in_container,
                        cgroup_permissions: access,
                    });
            }
            Device::Cdi(name) => {
                let request = json!({"Driver": "cdi", "DeviceIDs": [name]});
                resources
                    .device_requests
                    .get_or_insert_default()
                    .push(request);
            }
        }
    }
    Ok(())
}

/// Adds the host's devices, their folders and the links to them to its `cdi` devices.
pub fn host_devices(cdi: BTreeSet<String>) -> BTreeSet<String> {
    let mut found = Vec::from_iter(cdi);
    let mut folders = vec![Path::new("/dev").to_owned()];
    for _ in 0..MAX_DEPTH {
        let entries = std::mem::take(&mut folders)
            .into_iter()
            .flat_map(std::fs::read_dir);
        let mut paths = Vec::from_iter(entries.flatten().flatten().map(|entry| entry.path()));
        paths.sort();
        for path in paths.into_iter().filter(|path| !is_skipped(path)) {
            let Ok(kind) = path.metadata().map(|metadata| metadata.file_type()) else {
                continue;
            };
            if kind.is_dir() || kind.is_char_device() || kind.is_block_device() {
                found.extend(path.to_str().map(str::to_owned));
            }
            if kind.is_dir() && !path.is_symlink() {
                folders.push(path);
            }
        }
    }
    let mut bytes = 0;
    found.retain(|name| {
        bytes += name.len() + 1;
        bytes <= MAX_BYTES && !name.contains(',')
    });
    found.into_iter().collect()
}

fn is_skipped(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    // The consoles' screens come and go with logins, and `stdin` is the daemon's own.
    SKIPPED.contains(&&*name) || name.starts_with("vcs") || name.starts_with("std")
}
