//! Removes trees of any depth and width with a fixed amount of stack, memory and descriptors.
//!
//! `std::fs::remove_dir_all` recurses, and so does the `Drop` of `tempfile::TempDir`. Both also
//! enter other file systems. Neither may be used below the data root.

use std::ffi::{OsStr, OsString};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::{self, AtFlags, Dir, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use crate::root::check_root;

/// Number of folders that are open at once. A deeper folder is moved up to the top of the tree,
/// and removed from there.
const OPEN_FOLDERS: usize = 64;

const FOLDER: OFlags = OFlags::DIRECTORY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

/// [`remove_tree`] for a path. If it is a mount point itself, it is emptied and stays.
pub fn remove_dir_all(path: &Path) -> io::Result<()> {
    check_root(path)?;
    if unlink(fs::CWD, path.as_os_str())? {
        return Ok(());
    }
    empty(fs::CWD, path.as_os_str())?;
    match fs::rmdir(path) {
        Ok(()) | Err(Errno::BUSY | Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Removes the file or tree `name` in `dir`. It is no error if it is missing. Links are not
/// followed, and file systems that are mounted below it are not entered. After an error the rest
/// is still removed.
pub fn remove_tree(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    if unlink(dir, name)? {
        return Ok(());
    }
    empty(dir, name)?;
    Ok(fs::unlinkat(dir, name, AtFlags::REMOVEDIR)?)
}

fn empty(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    let mut removal = Removal {
        top: Dir::new(fs::openat(dir, name, FOLDER, Mode::empty())?)?,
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
    result
}

pub fn is_mount_point(dir: BorrowedFd<'_>, name: &OsStr) -> bool {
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
    top: Dir,
    /// The open folders below `top`, outermost first, each with its name in the one before.
    below: Vec<(Dir, OsString)>,
    /// `top` has got new entries since it was read from its start.
    moved_up: bool,
}

impl Removal {
    /// Removes, enters or moves one entry. Returns false when none is left.
    fn step(&mut self) -> io::Result<bool> {
        let current = self.below.last_mut().map(|(names, _)| names);
        let Some(name) = next_name(current.unwrap_or(&mut self.top))? else {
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
            self.below.push((Dir::new(inner)?, name));
        } else {
            // Nobody can have prepared an entry with this name.
            let unused = format!("{:x}", RandomState::new().hash_one(&name));
            fs::renameat(dir, &name, self.top.fd()?, unused)?;
            self.moved_up = true;
        }
        Ok(true)
    }

    fn current(&self) -> io::Result<BorrowedFd<'_>> {
        let innermost = self.below.last().map(|(names, _)| names);
        Ok(innermost.unwrap_or(&self.top).fd()?)
    }
}

fn next_name(folder: &mut Dir) -> io::Result<Option<OsString>> {
    for entry in folder {
        let name = OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned();
        if name != "." && name != ".." {
            return Ok(Some(name));
        }
    }
    Ok(None)
}
