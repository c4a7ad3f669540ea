//! Moves and links folders. Only between file systems is anything copied.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use disk::Survives;
use engine::offline::remove_dir;
use rustix::fs::{AtFlags, CWD, StatxFlags};

/// Whether there is a file, a folder or a link. Does not wait for a file server that is mounted there.
pub fn exists(path: &Path) -> bool {
    // After an error, something may well be there.
    disk::exists(path).unwrap_or(true)
}

/// Whether a folder is missing or has no entries.
pub fn is_empty(dir: &Path) -> bool {
    !exists(dir)
        || dir
            .read_dir()
            .is_ok_and(|mut entries| entries.next().is_none())
}

pub fn is_same_file(a: &Path, b: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    identity(a).is_some() && identity(a) == identity(b)
}

/// Whether a rename leads from one path to the other. For a missing path, its nearest parent counts.
pub fn is_same_mount(a: &Path, b: &Path) -> bool {
    let mount = |path: &Path| {
        let stat = |path| rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).ok();
        let found = path.ancestors().find_map(stat)?;
        Some((found.stx_dev_major, found.stx_dev_minor, found.stx_mnt_id))
    };
    mount(a) == mount(b)
}

pub fn create_dir(path: &Path, mode: u32) -> Result<()> {
    disk::create_dirs(path, mode).with_context(|| format!("cannot create {}", path.display()))
}

/// Replaces a file, unless it has these bytes already: the disk may be full.
pub fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    if std::fs::read(path).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    disk::replace_file(path, bytes, 0o600, Survives::PowerCut)
        .with_context(|| format!("cannot write {}", path.display()))
}

pub fn symlink(target: &Path, link: &Path) -> Result<()> {
    let created = std::os::unix::fs::symlink(target, link).and_then(|()| disk::sync_parent(link));
    created.with_context(|| format!("cannot create the link {}", link.display()))
}

/// Removes a symbolic link, and nothing else.
pub fn remove_link(path: &Path) -> Result<()> {
    if !path.is_symlink() {
        return Ok(());
    }
    disk::remove_file(path, Survives::PowerCut)
        .with_context(|| format!("cannot remove {}", path.display()))
}

/// Waits until the file system of `path` has written everything.
pub fn sync(path: &Path) -> Result<()> {
    let synced = File::open(path).and_then(|file| Ok(rustix::fs::syncfs(file)?));
    synced.with_context(|| format!("cannot sync {}", path.display()))
}

/// Locks the source of a copy. `cp` inherits the lock, so this waits for one that has outlived an
/// interrupted move.
fn lock(dir: &Path) -> Result<File> {
    let locked = File::open(dir).and_then(|file| file.lock().map(|()| file));
    locked.with_context(|| format!("cannot lock {}", dir.display()))
}

/// Copies a tree with owners, times, hard links and extended attributes. There is no deadline: a
/// large volume takes hours.
fn copy(from: &Path, to: &Path, how: &str) -> Result<()> {
    let mut command = Command::new("cp");
    // `-a` alone ignores attributes that cannot be set, such as that of an opaque folder.
    command
        .args(["-aT", "--preserve=xattr", how, "--"])
        .args([from, to]);
    let output = command
        .stdin(lock(from)?)
        .process_group(0)
        .output()
        .context("cannot run cp")?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    bail!(
        "cannot copy {} to {}: {}",
        from.display(),
        to.display(),
        said.lines().next().unwrap_or("cp was killed")
    )
}

/// Creates a tree whose files are hard links to those of `from`.
pub fn link(from: &Path, to: &Path) -> Result<()> {
    let how = if is_same_mount(from, to) {
        "--link"
    } else {
        "--reflink=auto"
    };
    copy(&from.canonicalize()?, to, how)
}

fn beside(path: &Path, purpose: &str) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.{purpose}"))
}

pub fn rename(from: &Path, to: &Path) -> Result<()> {
    create_dir(to.parent().unwrap_or(to), 0o700)?;
    disk::rename(from, to, Survives::PowerCut)
        .with_context(|| format!("cannot rename {} to {}", from.display(), to.display()))
}

/// Moves a folder. After an interruption, [`finish_transfer`] leaves it whole in one of the places.
pub fn transfer(from: &Path, to: &Path) -> Result<()> {
    if !is_empty(to) {
        bail!(
            "cannot move {}: {} exists already",
            from.display(),
            to.display()
        );
    }
    if is_same_mount(from.parent().unwrap_or(from), to) {
        return rename(from, to);
    }
    let partial = beside(to, "copy");
    create_dir(to.parent().unwrap_or(to), 0o700)?;
    let copied = copy(from, &partial, "--reflink=auto")
        .and_then(|()| sync(&partial))
        .and_then(|()| rename(from, &beside(from, "copied")));
    copied.and(finish_transfer(from, to))
}

/// Cleans up after a [`transfer`] in either direction: a whole copy gets its name, and a partial one
/// is removed.
pub fn finish_transfer(a: &Path, b: &Path) -> Result<()> {
    for (from, to) in [(a, b), (b, a)] {
        let copy = beside(to, "copy");
        let original = beside(from, "copied");
        if exists(from) {
            if exists(&copy) {
                let _lock = lock(from)?;
                remove_dir(&copy);
            }
            continue;
        }
        if !exists(&original) {
            continue;
        }
        if exists(&copy) {
            rename(&copy, to)?;
        }
        if !exists(to) {
            bail!(
                "{} was copied to {}, which is missing: mount its disk",
                original.display(),
                to.display()
            );
        }
        remove_dir(&original);
    }
    Ok(())
}

/// Calls [`finish_transfer`] for all folders that were on their way between two parents.
pub fn finish_transfers(a: &Path, b: &Path) -> Result<()> {
    for (name, _) in [crate::docker::entries(a)?, crate::docker::entries(b)?].concat() {
        if let Some((name, "copy" | "copied")) = name
            .strip_prefix('.')
            .and_then(|name| name.rsplit_once('.'))
        {
            finish_transfer(&a.join(name), &b.join(name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_transfer_leaves_one_whole_folder() {
        for (before, after, is_finished) in [
            ("a/v b/.v.copy", "a/v", true),
            ("a/.v.copied b/.v.copy", "b/v", true),
            ("a/.v.copied b/v", "b/v", true),
            ("b/.v.copied a/.v.copy", "a/v", true),
            ("a/.v.copied", "a/.v.copied", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = |name: &str| dir.path().join(name);
            before
                .split(' ')
                .for_each(|name| std::fs::create_dir_all(path(name).join("data")).unwrap());
            assert_eq!(
                finish_transfers(&path("a"), &path("b")).is_ok(),
                is_finished,
                "{before}"
            );
            let left = ["a", "b"]
                .map(|parent| crate::docker::entries(&path(parent)).unwrap())
                .concat();
            assert_eq!(left.len(), 1, "{before}");
            assert!(path(after).join("data").exists(), "{before}");
        }
    }
}
