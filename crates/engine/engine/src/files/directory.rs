//! Small helpers for folders.

use std::path::{Path, PathBuf};

use engine_types::Result;

use super::remove::remove_tree;
use crate::error::Doing;

pub fn set_mode(path: &Path, mode: u32) -> Result<()> {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))
        .doing(format!("set the mode of {}", path.display()))
}

/// Removes a folder with all its contents. A failure is only logged: the next start removes the rest.
pub fn remove_dir(path: &Path) {
    if let Err(error) = remove_tree(rustix::fs::CWD, path.as_os_str())
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "failed to remove directory");
    }
}

/// A temporary folder, which is removed when it is dropped, however deep its contents are.
pub struct TempFolder(PathBuf);

impl TempFolder {
    /// Creates a folder in `dir` whose name starts with `prefix`.
    pub fn new(dir: &Path, prefix: &str) -> std::io::Result<Self> {
        let folder = tempfile::Builder::new().prefix(prefix).tempdir_in(dir)?;
        Ok(Self(folder.keep()))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempFolder {
    fn drop(&mut self) {
        remove_dir(&self.0);
    }
}
