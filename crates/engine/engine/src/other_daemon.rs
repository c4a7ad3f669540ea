//! Finds running containers in this network namespace that belong to a daemon with another data root or exec root.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use serde_json::Value;

/// Another daemon, found by a container that it left running.
#[derive(Debug, PartialEq, Eq)]
pub struct OtherDaemon {
    /// Pid of the container's monitor.
    pub pid: u32,
    pub data_root: PathBuf,
    pub exec_root: PathBuf,
}

impl OtherDaemon {
    /// Finds a daemon that uses other directories. Ours would mistake its links and rules for leftovers and remove them.
    pub fn find(data_root: &Path, exec_root: &Path) -> Option<Self> {
        let here = fs::read_link("/proc/self/ns/net").ok()?;
        let processes = fs::read_dir("/proc").ok()?.flatten();
        let mut known = BTreeSet::new();
        let mut found = processes.filter_map(|process| {
            let pid = process.file_name().to_str()?.parse().ok()?;
            let file = |name| process.path().join(name);
            let name = fs::read_to_string(file("comm")).ok()?;
            let is_monitor = [monitor::NAME, "conmon"].contains(&name.trim_end());
            if !is_monitor || fs::read_link(file("ns/net")).ok()? != here {
                return None;
            }
            let arguments = fs::read(file("cmdline")).ok()?;
            let mut arguments = arguments.split(|&byte| byte == 0);
            arguments.find(|&argument| argument == b"-b")?;
            let bundle = Path::new(OsStr::from_bytes(arguments.next()?));
            // The bundles in one folder are of one daemon.
            let folder = bundle.parent()?;
            if known.contains(folder) {
                return None;
            }
            let spec = fs::read(bundle.join("config.json")).ok()?;
            let (data_root, exec_root) = roots(&serde_json::from_slice(&spec).ok()?)?;
            if data_root.exists() {
                known.insert(folder.to_owned());
            }
            Some(Self {
                pid,
                data_root,
                exec_root,
            })
        });
        found.find(|other| {
            // If the data folder is missing, it was moved while containers were running.
            let same = |a: &Path, b: &Path| a.canonicalize().ok() == b.canonicalize().ok();
            // The folder `containers` may be a link to another disk.
            let containers = |root: &Path| root.join("containers");
            other.data_root.exists()
                && !(same(&containers(&other.data_root), &containers(data_root))
                    && same(&other.exec_root, exec_root))
        })
    }
}

/// Data root and exec root of the daemon that created a container, taken from `<data-root>/containers/<id>/rootfs` and
/// `<exec-root>/netns/<name>` in its configuration. `None` for containers of other programs that use conmon, like podman,
/// and for containers without a network namespace of their own.
fn roots(spec: &Value) -> Option<(PathBuf, PathBuf)> {
    let rootfs = Path::new(spec["root"]["path"].as_str()?);
    let containers = rootfs.parent()?.parent()?;
    let namespaces = spec["linux"]["namespaces"].as_array()?;
    let network = namespaces.iter().find(|ns| ns["type"] == "network")?;
    let names = Path::new(network["path"].as_str()?).parent()?;
    let ours = rootfs.ends_with("rootfs")
        && containers.ends_with("containers")
        && names.ends_with("netns");
    ours.then_some(())?;
    Some((containers.parent()?.into(), names.parent()?.into()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_the_daemons_directories_in_a_containers_configuration() {
        let spec = |rootfs: &str, netns: &str| json!({"root": {"path": rootfs}, "linux": {"namespaces": [{"type": "mount"}, {"type": "network", "path": netns}]}});
        assert_eq!(
            roots(&spec("/data/containers/c/rootfs", "/run/p/netns/x")),
            Some(("/data".into(), "/run/p".into()))
        );
        let podman = spec(
            "/var/lib/containers/storage/overlay/c/merged",
            "/run/netns/netns-1",
        );
        assert_eq!(roots(&podman), None);
        let host = json!({"root": {"path": "/data/containers/c/rootfs"}, "linux": {"namespaces": [{"type": "mount"}]}});
        assert_eq!(roots(&host), None);
    }
}
