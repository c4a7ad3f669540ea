//! The host's cgroup version and controllers, and removal of groups. Creating groups is the runtime's work.

use std::path::{Path, PathBuf};

use engine_types::container::HostConfig;
use engine_types::id;

use super::process::pidfd;
use super::{signal, systemd};

/// Attempts to remove a group whose processes are still dying, and the time between them.
const CLEAR_TRIES: u32 = 100;
const CLEAR_WAIT: std::time::Duration = std::time::Duration::from_millis(10);
/// Levels of groups below it that are removed too. BuildKit has `buildkit/<step>`.
const CLEAR_DEPTH: u32 = 2;

const ROOT: &str = "/sys/fs/cgroup";
/// Mount point of the unified hierarchy on hosts that also mount version 1.
const HYBRID: &str = "/sys/fs/cgroup/unified";
const CGROUP2_MAGIC: i128 = 0x6367_7270;

/// Whether the host has cgroup version 2 alone.
pub(crate) fn is_v2() -> bool {
    is_unified(ROOT)
}

fn is_unified(path: &str) -> bool {
    rustix::fs::statfs(path).is_ok_and(|stat| i128::from(stat.f_type) == CGROUP2_MAGIC)
}

/// The parent of containers, unless the user chooses one. With `slice`, a slice if systemd can have one. Monitoring tools
/// look for `/docker/ID` otherwise. A parent stays as long as our containers run in it, and `/pontoon` is that of 0.6.0.
pub fn default_parent(slice: bool, exec_root: &Path) -> &'static str {
    let is_ours = |group: std::fs::DirEntry| {
        let id = group.file_name().to_string_lossy().into_owned();
        let bundles = [
            format!("containers/{id}"),
            format!("plugins/{}", id::short(&id)),
        ];
        id::is_id(&id) && bundles.iter().any(|bundle| exec_root.join(bundle).exists())
    };
    let is_in_use = |parent: &&str| {
        let folders = hierarchies()
            .into_iter()
            .flat_map(|root| root.join(&parent[1..]).read_dir());
        folders.flatten().flatten().any(is_ours)
    };
    match ["/pontoon", "/docker"].into_iter().find(is_in_use) {
        Some(parent) => parent,
        None if slice && systemd::is_booted() && is_v2() => "pontoon.slice",
        None => "/docker",
    }
}

/// Whether systemd manages the groups below this parent.
pub fn is_managed(parent: &str) -> bool {
    systemd::is_slice(parent) && systemd::is_booted()
}

/// The parent group of containers in the unified hierarchy, unless they choose another parent. On hosts that also mount
/// version 1 the runtime puts containers there, too.
pub fn unified(parent: &str) -> Option<PathBuf> {
    let root = [ROOT, HYBRID].into_iter().find(|root| is_unified(root))?;
    if is_managed(parent) {
        return Some(format!("{root}{}", systemd::slice_path(parent)).into());
    }
    Some(Path::new(root).join(parent.trim_matches('/')))
}

/// Whether the host's cgroups have any of `files`, which belong to `controller` (by its name in version 2).
pub fn provides(controller: &str, files: &[&str]) -> bool {
    let root = if is_v2() {
        let lists = |file: &str| {
            let text = std::fs::read_to_string(Path::new(ROOT).join(file)).unwrap_or_default();
            text.split_whitespace().any(|name| name == controller)
        };
        if !lists("cgroup.controllers") {
            return false;
        }
        if !lists("cgroup.subtree_control") {
            // The files appear only once a group uses the controller.
            return true;
        }
        PathBuf::from(ROOT)
    } else {
        Path::new(ROOT).join(if controller == "io" {
            "blkio"
        } else {
            controller
        })
    };
    let has = |group: &Path| files.iter().any(|file| group.join(file).exists());
    // The root group lacks some files that other groups have.
    has(&root)
        || std::fs::read_dir(&root)
            .is_ok_and(|mut entries| entries.any(|entry| entry.is_ok_and(|e| has(&e.path()))))
}

/// The file in which version 2 counts a group's OOM kills.
pub(crate) fn memory_events(group: &str) -> Option<PathBuf> {
    Some(PathBuf::from(format!("{ROOT}{group}/memory.events"))).filter(|file| file.exists())
}

pub(crate) fn has_oom_kill(memory_events: &Path) -> bool {
    let text = std::fs::read_to_string(memory_events).unwrap_or_default();
    let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
    count.is_some_and(|count| count != "0")
}

/// Removes the parent group from every hierarchy where it is empty, except for `keep`: while the daemon runs, the group in
/// the unified hierarchy carries the BPF programs that balance connections to services.
pub(crate) fn remove_parent(parent: &str, keep: Option<&Path>) {
    let trimmed = parent.trim_matches('/');
    if trimmed.is_empty() || is_managed(parent) {
        return;
    }
    for hierarchy in hierarchies() {
        if keep.is_some_and(|keep| keep == hierarchy.join(trimmed)) {
            continue;
        }
        let mut group = hierarchy.join(trimmed);
        while group != hierarchy && std::fs::remove_dir(&group).is_ok() {
            group.pop();
        }
    }
}

/// Removes a container's group from every hierarchy and kills the processes in it, which a killed runtime left behind.
/// This may block for a while.
pub(crate) fn clear(path: &str) {
    for hierarchy in hierarchies() {
        clear_group(&hierarchy.join(path.trim_matches('/')), CLEAR_DEPTH);
    }
}

fn clear_group(group: &Path, depth: u32) {
    for entry in std::fs::read_dir(group).into_iter().flatten().flatten() {
        if depth > 0 && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            clear_group(&entry.path(), depth - 1);
        }
    }
    for _ in 0..CLEAR_TRIES {
        match std::fs::remove_dir(group) {
            Err(error) if error.kind() == std::io::ErrorKind::ResourceBusy => {}
            _ => break,
        }
        let processes = std::fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
        for handle in processes
            .lines()
            .filter_map(|pid| pidfd(pid.parse().ok()?).ok())
        {
            if let Err(error) = signal::send(&handle, signal::KILL) {
                tracing::warn!(%error, group = %group.display(), "failed to kill a left-over process");
            }
        }
        std::thread::sleep(CLEAR_WAIT);
    }
}

fn hierarchies() -> Vec<PathBuf> {
    if is_v2() {
        return vec![PathBuf::from(ROOT)];
    }
    let Ok(entries) = std::fs::read_dir(ROOT) else {
        return Vec::new();
    };
    entries
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect()
}

/// The parent that a container chose, or the daemon's.
pub(crate) fn parent<'a>(host: &'a HostConfig, default: &'a str) -> &'a str {
    match host.resources.cgroup_parent.as_str() {
        "" => default,
        own => own,
    }
}

/// Path of a container's group.
pub(crate) fn path(host: &HostConfig, default_parent: &str, id: &str) -> String {
    let parent = parent(host, default_parent);
    let plain = plain_path(parent, id);
    // An earlier release took a slice's name for a path.
    if Path::new(&format!("{ROOT}{plain}")).exists() {
        return plain;
    }
    new_path(parent, id)
}

/// The group of a container that starts now.
pub(crate) fn new_path(parent: &str, id: &str) -> String {
    if is_managed(parent) {
        return format!("{}/docker-{id}.scope", systemd::slice_path(parent));
    }
    plain_path(parent, id)
}

fn plain_path(parent: &str, id: &str) -> String {
    format!("/{}/{id}", parent.trim_matches('/'))
}

/// Reads whether the cgroup of a process is frozen.
pub(crate) fn is_frozen(pid: i32) -> Option<bool> {
    let read = |path: String| std::fs::read_to_string(path).ok();
    let cgroups = read(format!("/proc/{pid}/cgroup"))?;
    if let Some((_, path)) = cgroups
        .lines()
        .find_map(|line| line.split_once(":freezer:"))
    {
        return Some(read(format!("{ROOT}/freezer{path}/freezer.state"))?.trim() != "THAWED");
    }
    let path = cgroups.lines().find_map(|line| line.strip_prefix("0::"))?;
    Some(read(format!("{ROOT}{path}/cgroup.events"))?.contains("frozen 1"))
}

/// Returns the group that a line of `/proc/PID/cgroup` names, if its hierarchy is mounted.
pub(super) fn of_line(line: &str) -> Option<PathBuf> {
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let group = match controllers.trim_start_matches("name=") {
        "" => unified(path)?,
        _ if is_v2() => return None,
        hierarchy => format!("{ROOT}/{hierarchy}{path}").into(),
    };
    group.exists().then_some(group)
}
