//! Notices that the daemon's data root has become another folder, as when a disk is mounted late.
//!
//! The open databases then describe the covered folder, while paths lead to the new one. So this crate changes nothing below the
//! root until it is the first folder again.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

pub(crate) const REPLACED: &str = "is no longer the directory that the daemon has opened";

/// A device and an inode.
type Identity = (u64, u64);

static ROOT: OnceLock<(PathBuf, Identity)> = OnceLock::new();
static FOLDER: OnceLock<(PathBuf, Identity)> = OnceLock::new();

fn identity(path: &Path) -> io::Result<Identity> {
    let found = path.metadata()?;
    Ok((found.dev(), found.ino()))
}

/// Remembers which folder `root` is now, for the rest of this process.
pub fn pin_root(root: &Path) -> io::Result<()> {
    let pinned = (root.to_owned(), identity(root)?);
    ROOT.get_or_init(|| pinned);
    Ok(())
}

/// Does the same for the one folder in the pinned root whose entries have no other record, if it exists.
pub fn pin_folder(folder: &Path) -> io::Result<()> {
    if ROOT.get().is_some_and(|(root, _)| folder.starts_with(root)) && folder.exists() {
        let pinned = (folder.to_owned(), identity(folder)?);
        FOLDER.get_or_init(|| pinned);
    }
    Ok(())
}

/// Fails if `path` is below the pinned root, and that has been covered, unmounted or moved. The functions of this crate call it
/// themselves.
pub fn check_root(path: &Path) -> io::Result<()> {
    let Some((root, pinned)) = ROOT.get().filter(|(root, _)| path.starts_with(root)) else {
        return Ok(());
    };
    check("the data root", root, pinned)?;
    match FOLDER.get() {
        Some((folder, pinned)) if path == root || path.starts_with(folder) => {
            check("the path", folder, pinned)
        }
        _ => Ok(()),
    }
}

fn check(noun: &str, root: &Path, pinned: &Identity) -> io::Result<()> {
    match identity(root) {
        Ok(found) if found == *pinned => Ok(()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Err(io::Error::other(format!(
            "{noun} {} {REPLACED}, so the daemon changes nothing there. \
             Make sure that the right disk is mounted, and restart the daemon",
            root.display()
        ))),
    }
}
