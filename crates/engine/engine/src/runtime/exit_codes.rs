//! A tmpfs of its own for containers' exit codes, because conmon cannot write them into the bundles while `/run` is full.
//!
//! ```text
//!   <bundle>/spare ─► <exec-root>/exits/<id>   conmon writes `exit` here first,
//!   <bundle>/exit  ─► <bundle>/<id>            and then here, for a daemon that does not see this mount
//! ```

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rustix::mount::{MountFlags, mount};

use crate::files::directory::remove_dir;
use crate::files::overlay;

const FOLDER: &str = "exits";
pub(crate) const SPARE: &str = "spare";

/// Mounts the tmpfs unless an earlier daemon has done so. If that fails, the exit codes share the room of `/run`.
pub(crate) fn open(exec_root: &Path) -> io::Result<()> {
    let folder = exec_root.join(FOLDER);
    std::fs::create_dir_all(&folder)?;
    if !disk::is_mount_point(File::open(exec_root)?.as_fd(), FOLDER.as_ref()) {
        let flags = MountFlags::NOEXEC | MountFlags::NOSUID | MountFlags::NODEV;
        let _ = mount("tmpfs", &folder, "tmpfs", flags, c"mode=700");
    }
    Ok(())
}

/// Call this only while no container runs.
pub(crate) fn close(exec_root: &Path) {
    let _ = overlay::unmount(&exec_root.join(FOLDER));
}

/// Makes the links in a new bundle.
pub(crate) fn prepare(exec_root: &Path, bundle: &Path, id: &str) -> io::Result<()> {
    let spare = spare(exec_root, id);
    remove_dir(&spare);
    std::fs::create_dir_all(&spare)?;
    symlink(std::path::absolute(spare)?, bundle.join(SPARE))?;
    symlink(id, bundle.join("exit"))
}

pub(crate) fn spare(exec_root: &Path, id: &str) -> PathBuf {
    exec_root.join(FOLDER).join(id)
}
