//! Files and directories that move between the engines.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use disk::Survives;
use engine_types::{Error, Result};
use swarm::ca::Identity;
use swarm_node::state_file;

pub fn load_identity(dir: &Path) -> Result<Identity> {
    let found = Identity::load(dir).map_err(Error::system)?;
    found.ok_or_else(|| Error::not_found(format!("{}: no node certificate", dir.display())))
}

pub fn private_dir(dir: &Path) -> Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    let parent = dir.parent().unwrap_or(dir);
    disk::create_dirs(parent, 0o711)
        .and_then(|()| fs::DirBuilder::new().mode(0o700).create(dir))
        .and_then(|()| disk::sync_parent(dir))
        .map_err(|e| Error::system(format!("cannot create {}: {e}", dir.display())))
}

pub fn copy_if_present(from: &Path, to: &Path) -> Result<()> {
    let copy = || {
        if !from.try_exists()? {
            return Ok(());
        }
        let mode = fs::metadata(from)?.mode();
        disk::replace_file(to, &fs::read(from)?, mode, Survives::PowerCut)
    };
    copy().map_err(|e| {
        Error::system(format!(
            "cannot copy {} to {}: {e}",
            from.display(),
            to.display()
        ))
    })
}

pub fn rename(from: &Path, to: &Path) -> Result<()> {
    disk::rename(from, to, Survives::PowerCut).map_err(|e| {
        Error::system(format!(
            "cannot rename {} to {}: {e}",
            from.display(),
            to.display()
        ))
    })
}

/// An engine that is not in a swarm has no such directory, or an empty one.
pub fn is_member(dir: &Path) -> bool {
    state_file::path(dir).exists() || dir.join("certificates").exists()
}
