//! Keeps the source of a bind mount off the disk that lies under a missing mount.

use std::path::Path;

use engine_types::{Error, Result};
use subprocess::systemctl::{self, MissingMount};

use crate::error::Doing;
use crate::files::directory::has_entries;

pub(super) fn create_source(source: &Path) -> Result<()> {
    check_mounted(source)?;
    let what = format!(
        "error while creating mount source path '{}'",
        source.display()
    );
    std::fs::create_dir_all(source).doing(what)
}

/// Fails if systemd knows a disk for a missing path that is not mounted.
pub(crate) fn check_mounted(source: &Path) -> Result<()> {
    check_disk(source, |_| true)
}

/// Fails if a file system is mounted at or in a folder, whose path has no links.
pub(crate) fn check_unmounted(real: &Path) -> Result<()> {
    let points = disk::mount_points().doing("read the host's mounts")?;
    match points.iter().find(|point| point.starts_with(real)) {
        Some(point) => Err(Error::conflict(format!(
            "another file system is mounted at {}: unmount it first",
            point.display()
        ))),
        None => Ok(()),
    }
}

/// An empty folder may be the mount point. A disk that systemd has given up may be optional.
pub(super) fn check_source(source: &Path) -> Result<()> {
    if source.is_dir() && !has_entries(source) {
        check_disk(source, |mount| mount.is_pending)?;
    }
    Ok(())
}

/// Without its disk, a container would start without its data, and write to the wrong disk.
fn check_disk(source: &Path, counts: impl Fn(&MissingMount) -> bool) -> Result<()> {
    let real = disk::resolve(source);
    let missing = systemctl::missing_mounts().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot ask systemd whether a container's disks are mounted");
        Vec::new()
    });
    match missing
        .iter()
        .find(|mount| real.starts_with(&mount.path) && counts(mount))
    {
        Some(mount) => Err(Error::unavailable(format!(
            "mount source path '{}' is missing, because {} is not mounted",
            source.display(),
            mount.path.display()
        ))),
        None => Ok(()),
    }
}
