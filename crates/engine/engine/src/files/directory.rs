//! Small helpers for folders.

use std::path::{Path, PathBuf};

use engine_types::Result;

use crate::error::Doing;

pub fn set_mode(path: &Path, mode: u32) -> Result<()> {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))
        .doing(format!("set the mode of {}", path.display()))
}

/// Removes a folder with all its contents. A failure is only logged: the next start removes the rest.
pub fn remove_dir(path: &Path) {
    if let Err(error) = disk::remove_dir_all(path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "failed to remove directory");
    }
}

/// Returns the names of the entries that are named by an id or a digest. Others, such as `lost+found`, are not the engine's.
pub(crate) fn ids_in(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| engine_types::id::is_id(name)).collect()
}

/// A folder that cannot be read may have some.
pub(crate) fn has_entries(dir: &Path) -> bool {
    match std::fs::read_dir(dir) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    }
}

/// A temporary folder, which is removed when it is dropped, however deep its contents are.
pub struct TempFolder(PathBuf);

impl TempFolder {
    /// Creates a folder in `dir` whose name starts with `prefix`.
    pub fn new(dir: &Path, prefix: &str) -> std::io::Result<Self> {
        disk::check_root(dir)?;
        let folder = tempfile::Builder::new().prefix(prefix).tempdir_in(dir)?;
        Ok(Self(folder.keep()))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Leaves the removal to the caller.
    pub(crate) fn keep(self) -> PathBuf {
        std::mem::take(&mut std::mem::ManuallyDrop::new(self).0)
    }
}

impl AsRef<Path> for TempFolder {
    fn as_ref(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempFolder {
    fn drop(&mut self) {
        remove_dir(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use crate::files::testing::{folder_in_memory, nest, with_small_stack};

    #[test]
    fn a_deep_tree_is_removed_with_a_small_stack() {
        let dir = folder_in_memory();
        let tree = dir.path().join("tree");
        for branch in ["a", "b"] {
            std::fs::create_dir_all(tree.join(branch)).unwrap();
            nest(&tree.join(branch), 3000);
        }
        std::fs::write(dir.path().join("kept"), "").unwrap();
        std::os::unix::fs::symlink(dir.path(), tree.join("link")).unwrap();
        with_small_stack(|| disk::remove_dir_all(&tree)).unwrap();
        assert!(!tree.exists() && dir.path().join("kept").exists());
        disk::remove_dir_all(&tree).unwrap();
    }

    #[lab::test(quick)]
    fn a_mounted_folder_is_not_emptied_and_the_rest_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for folder in ["tree/a/x", "tree/mounted", "tree/z/x", "other/kept"] {
            std::fs::create_dir_all(path(folder)).unwrap();
        }
        rustix::mount::mount_bind(path("other"), path("tree/mounted")).unwrap();
        let removed = disk::remove_dir_all(&path("tree"));
        crate::files::overlay::unmount(&path("tree/mounted")).unwrap();
        assert!(removed.is_err() && path("other/kept").exists());
        assert_eq!(std::fs::read_dir(path("tree")).unwrap().count(), 1);
    }
}
