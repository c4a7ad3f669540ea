//! Changes files and directories so that a power cut leaves the old state or the new one.
#![allow(clippy::disallowed_methods, reason = "the one place that renames")]

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use crate::room::is_unwritable;
use crate::root::check_root;

/// What a change has to survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survives {
    /// The call waits for the disk.
    PowerCut,
    /// Only the end of the process. For caches, and for files that a reboot makes useless.
    Crash,
}

/// Creates or replaces a file as a whole. Callers must not replace one path twice at a time.
///
/// A file that has these contents already needs no room on the disk.
pub fn replace_file(path: &Path, bytes: &[u8], mode: u32, survives: Survives) -> io::Result<()> {
    check_root(path)?;
    let is_unchanged = || {
        path.metadata()
            .is_ok_and(|file| file.mode() & 0o777 == mode)
            && fs::read(path).is_ok_and(|stored| stored == bytes)
    };
    match write_and_rename(path, bytes, mode, survives) {
        Err(error) if is_unwritable(&error) && is_unchanged() => sync_parent(path),
        other => other,
    }
}

fn write_and_rename(path: &Path, bytes: &[u8], mode: u32, survives: Survives) -> io::Result<()> {
    let mut name = OsString::from(path.file_name().unwrap_or_default());
    name.push(".tmp");
    let temporary = path.with_file_name(name);
    // One that a crash left may have another mode.
    remove_file(&temporary, Survives::Crash)?;
    let write = || {
        let mut options = File::options();
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&temporary)?;
        file.write_all(bytes)?;
        if survives == Survives::PowerCut {
            file.sync_all()?;
        }
        rename(&temporary, path, survives)
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary)))
}

/// Renames a file or directory. Syncing its contents first is up to the caller.
pub fn rename(from: &Path, to: &Path, survives: Survives) -> io::Result<()> {
    check_root(to)?;
    fs::rename(from, to)?;
    if survives == Survives::PowerCut {
        sync_parent(to)?;
        if from.parent() != to.parent() {
            sync_parent(from)?;
        }
    }
    Ok(())
}

/// Removes a file if it exists.
pub fn remove_file(path: &Path, survives: Survives) -> io::Result<()> {
    check_root(path)?;
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Ok(()) if survives == Survives::PowerCut => sync_parent(path),
        other => other,
    }
}

/// Creates a directory and its missing parents, and waits until they are on the disk.
pub fn create_dirs(path: &Path, mode: u32) -> io::Result<()> {
    check_root(path)?;
    let is_missing = |dir: &&Path| !dir.is_empty() && !dir.exists();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    DirBuilder::new().recursive(true).mode(mode).create(path)?;
    missing.into_iter().try_for_each(sync_parent)
}

/// Waits until the creation or removal of `path` is on the disk.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|dir| !dir.is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Waits until all changes are on the disk that has `path`.
pub fn sync_file_system(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(path)?)?)
}

/// Tells the boots of this host apart.
pub fn boot_id() -> io::Result<String> {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(id.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn replaced_file_has_its_mode_whatever_a_crash_left() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        fs::write(&path, "old").unwrap();
        fs::write(dir.path().join("key.tmp"), "left by a crash").unwrap();
        replace_file(&path, b"new", 0o600, Survives::PowerCut).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn failed_replacement_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("in-the-way");
        fs::create_dir(&path).unwrap();
        assert!(replace_file(&path, b"new", 0o600, Survives::Crash).is_err());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
