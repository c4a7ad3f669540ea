//! Moves and links folders. Only between file systems is anything copied.

use std::path::{Path, PathBuf};
use std::process::Command;

use disk::Survives;
use engine_types::Result;
use rustix::fs::{AtFlags, CWD, StatxFlags};

use crate::error::Doing;
use crate::files::directory::remove_dir;

pub fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Whether a rename leads from one to the other. Of a path that does not exist, the nearest parent counts.
pub fn is_same_mount(a: &Path, b: &Path) -> bool {
    let mount = |path: &Path| {
        let stat = |path| rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).ok();
        let found = path.ancestors().find_map(stat)?;
        Some((found.stx_dev_major, found.stx_dev_minor, found.stx_mnt_id))
    };
    mount(a) == mount(b)
}

/// The bytes that [`transfer`] or [`link`] would copy.
pub fn bytes_to_copy(from: &Path, to: &Path) -> u64 {
    if is_same_mount(from, to) {
        return 0;
    }
    let output = Command::new("du").args(["-skx", "--"]).arg(from).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    let kibibytes = text
        .ok()
        .and_then(|text| text.split('\t').next()?.parse().ok());
    kibibytes.unwrap_or(0u64) * 1024
}

/// Copies a tree with owners, times, hard links and extended attributes.
fn copy(from: &Path, to: &Path, options: &[&str]) -> Result<()> {
    let what = format!("copy {} to {}", from.display(), to.display());
    let mut command = Command::new("cp");
    // `-a` alone ignores attributes that cannot be set, such as that of an opaque folder.
    command
        .args(["-aT", "--preserve=xattr"])
        .args(options)
        .arg("--");
    let output = command.args([from, to]).output().doing(&what)?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(said.lines().next().unwrap_or_default().to_owned()).doing(what)
}

/// Creates a tree whose files are hard links to those of `from`.
pub fn link(from: &Path, to: &Path) -> Result<()> {
    let how = if is_same_mount(from, to) {
        "--link"
    } else {
        "--reflink=auto"
    };
    copy(from, to, &[how])
}

fn beside(path: &Path, purpose: &str) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.{purpose}"))
}

pub fn rename(from: &Path, to: &Path) -> Result<()> {
    let what = || format!("rename {} to {}", from.display(), to.display());
    if let Some(parent) = to.parent() {
        disk::create_dirs(parent, 0o700).doing(what())?;
    }
    disk::rename(from, to, Survives::PowerCut).doing(what())
}

/// Moves a folder. If that is interrupted, `from` is still there, or `finish_transfers` completes it.
pub fn transfer(from: &Path, to: &Path) -> Result<()> {
    if is_same_mount(from.parent().unwrap_or(from), to) {
        return rename(from, to);
    }
    let (copy_of, original) = (beside(to, "copy"), beside(from, "copied"));
    disk::create_dirs(to.parent().unwrap_or(to), 0o700)
        .doing(format!("create {}", to.display()))?;
    remove_dir(&copy_of);
    copy(from, &copy_of, &["--reflink=auto"])?;
    rustix::fs::sync();
    rename(from, &original)?;
    finish_transfer(from, to)
}

/// Completes a [`transfer`] that was interrupted after its copy was complete.
pub fn finish_transfer(from: &Path, to: &Path) -> Result<()> {
    let (copy_of, original) = (beside(to, "copy"), beside(from, "copied"));
    if exists(&original) && exists(&copy_of) {
        rename(&copy_of, to)?;
    }
    remove_dir(&original);
    Ok(())
}

/// [`finish_transfer`] for all folders that were on their way from one parent to the other.
pub fn finish_transfers(from: &Path, to: &Path) -> Result<()> {
    for entry in std::fs::read_dir(from).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if let Some(name) = name
            .strip_prefix('.')
            .and_then(|name| name.strip_suffix(".copied"))
        {
            finish_transfer(&from.join(name), &to.join(name))?;
        }
    }
    Ok(())
}
