//! Removes trees of any depth and width with a fixed amount of stack, memory and descriptors.
//!
//! `std::fs::remove_dir_all` recurses, and so does the `Drop` of `tempfile::TempDir`. Neither may
//! be used on files of containers, images or clients.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::BorrowedFd;

use rustix::fs::{self, AtFlags, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use super::node::Names;

/// Number of folders that are open at once. A deeper folder is moved up to the top of the tree,
/// and removed from there.
const OPEN_FOLDERS: usize = 64;

const FOLDER: OFlags = OFlags::DIRECTORY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

/// Removes the file or tree `name` in `dir`. It is no error if it is missing. Links are not
/// followed, and file systems that are mounted below it are not entered. After an error the rest
/// is still removed.
pub(crate) fn remove_tree(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    if unlink(dir, name)? {
        return Ok(());
    }
    let mut removal = Removal {
        top: Names::new(fs::openat(dir, name, FOLDER, Mode::empty())?)?,
        below: Vec::new(),
        moved_up: false,
    };
    let mut result = Ok(());
    loop {
        match removal.step() {
            Ok(true) => {}
            Ok(false) => break,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => result = result.and(Err(error)),
        }
    }
    result?;
    Ok(fs::unlinkat(dir, name, AtFlags::REMOVEDIR)?)
}

pub(crate) fn is_mount_point(dir: BorrowedFd<'_>, name: &OsStr) -> bool {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    fs::openat2(dir, name, flags, Mode::empty(), ResolveFlags::NO_XDEV).err() == Some(Errno::XDEV)
}

/// Removes anything but a folder. Returns whether the name is gone.
fn unlink(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<bool> {
    match fs::unlinkat(dir, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(true),
        Err(Errno::ISDIR) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

struct Removal {
    top: Names,
    /// The open folders below `top`, outermost first, each with its name in the one before.
    below: Vec<(Names, OsString)>,
    /// `top` has got new entries since it was read from its start.
    moved_up: bool,
}

impl Removal {
    /// Removes, enters or moves one entry. Returns false when none is left.
    fn step(&mut self) -> io::Result<bool> {
        let current = self.below.last_mut().map(|(names, _)| names);
        let Some(name) = current.unwrap_or(&mut self.top).next().transpose()? else {
            let Some((_, name)) = self.below.pop() else {
                self.top.rewind();
                return Ok(std::mem::take(&mut self.moved_up));
            };
            fs::unlinkat(self.current()?, name, AtFlags::REMOVEDIR)?;
            return Ok(true);
        };
        let dir = self.current()?;
        if unlink(dir, &name)? {
            return Ok(true);
        }
        if self.below.len() + 1 < OPEN_FOLDERS {
            let inner = fs::openat2(dir, &name, FOLDER, Mode::empty(), ResolveFlags::NO_XDEV)?;
            self.below.push((Names::new(inner)?, name));
        } else {
            let unused = engine_types::id::random().map_err(io::Error::other)?;
            fs::renameat(dir, &name, self.top.folder()?, unused)?;
            self.moved_up = true;
        }
        Ok(true)
    }

    fn current(&self) -> io::Result<BorrowedFd<'_>> {
        let innermost = self.below.last().map(|(names, _)| names);
        innermost.unwrap_or(&self.top).folder()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
        with_small_stack(|| remove_tree(fs::CWD, tree.as_os_str())).unwrap();
        assert!(!tree.exists() && dir.path().join("kept").exists());
        remove_tree(fs::CWD, tree.as_os_str()).unwrap();
    }

    #[lab::test(quick)]
    fn a_mounted_folder_is_not_emptied_and_the_rest_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for folder in ["tree/a/x", "tree/mounted", "tree/z/x", "other/kept"] {
            std::fs::create_dir_all(path(folder)).unwrap();
        }
        rustix::mount::mount_bind(path("other"), path("tree/mounted")).unwrap();
        let removed = remove_tree(fs::CWD, path("tree").as_os_str());
        crate::files::overlay::unmount(&path("tree/mounted")).unwrap();
        assert!(removed.is_err() && path("other/kept").exists());
        assert_eq!(std::fs::read_dir(path("tree")).unwrap().count(), 1);
    }
}
