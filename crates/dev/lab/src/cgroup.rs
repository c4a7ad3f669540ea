//! The lab's cgroups: below one parent in every hierarchy that is mounted.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::{mounts, process};

/// Name of the lab's parent cgroup.
pub(crate) fn of_lab(lab: &str) -> String {
    format!("pontoon-lab-{lab}")
}

/// Where the lab's parent exists, in every controller of version 1 and in version 2.
pub(crate) fn existing(lab: &str) -> Vec<PathBuf> {
    let mut hierarchies = mounts::all();
    hierarchies.retain(|mount| matches!(mount.file_system.as_str(), "cgroup" | "cgroup2"));
    let parents = hierarchies
        .iter()
        .map(|mount| mount.point.join(of_lab(lab)));
    parents.filter(|parent| parent.is_dir()).collect()
}

/// Thaws paused containers. With cgroup v1, a frozen process outlives SIGKILL.
pub(crate) fn thaw(lab: &str) {
    let mut cgroups = existing(lab);
    while let Some(cgroup) = cgroups.pop() {
        let state = cgroup.join("freezer.state");
        if state.exists() && std::fs::write(state, "THAWED").is_ok() {
            let entries = std::fs::read_dir(cgroup).into_iter().flatten().flatten();
            cgroups.extend(entries.map(|entry| entry.path()));
        }
    }
}

/// Removes the lab's cgroups.
pub(crate) fn remove(lab: &str) {
    remove_all(|| existing(lab));
}

/// Removes the cgroups of one host. Returns whether they are gone.
pub(crate) fn remove_host(lab: &str, host: &str) -> bool {
    remove_all(|| {
        let cgroups = existing(lab).into_iter().map(|parent| parent.join(host));
        cgroups.filter(|cgroup| cgroup.is_dir()).collect()
    })
}

/// A process that has just died may hold its cgroup for a moment.
fn remove_all(remaining: impl Fn() -> Vec<PathBuf>) -> bool {
    process::wait_until(Duration::from_secs(5), || {
        for cgroup in remaining() {
            remove_tree(&cgroup);
        }
        remaining().is_empty()
    })
}

/// A cgroup's files go with it; only directories are removed, leaves first.
fn remove_tree(dir: &Path) {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    for child in entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        remove_tree(&child.path());
    }
    if let Err(error) = std::fs::remove_dir(dir) {
        tracing::trace!(dir = %dir.display(), %error, "cgroup stays");
    }
}
