//! The mount table.

use std::path::Path;

use disk::Mount;
use rustix::mount::{MountFlags, mount};

/// Hides the machine's named network namespaces. The caller needs a private mount namespace.
///
/// `ip` opens each of them to name a veth's peer, and prints an error for those that are not
/// mounted here.
pub fn hide_named_namespaces() -> std::io::Result<()> {
    let dir = "/run/netns";
    std::fs::create_dir_all(dir)?;
    Ok(mount("tmpfs", dir, "tmpfs", MountFlags::empty(), None)?)
}

/// In the order in which they were made.
pub(crate) fn all() -> Vec<Mount> {
    disk::mounts("/proc/self").unwrap_or_default()
}

pub(crate) fn below(dir: &Path) -> Vec<Mount> {
    let mut mounts = all();
    mounts.retain(|mount| mount.point.starts_with(dir));
    mounts
}
