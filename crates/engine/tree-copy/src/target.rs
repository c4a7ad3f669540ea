//! The place that a receiver writes to: its lock, its marker, and its removal after a failure.

use std::ffi::OsStr;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use disk::Survives;
use rustix::fs::{Mode, OFlags};

use crate::blocks::hash;
use crate::node::Attributes;
use crate::tree::{LOST_AND_FOUND, MARKER, Tree, at, is_empty_lost_and_found, names};

/// Whether `path` is what a killed receiver has left, or what a running one writes to.
pub fn is_incomplete(path: &Path) -> bool {
    let is_file = |path: PathBuf| path.symlink_metadata().is_ok_and(|found| found.is_file());
    let is_empty_file = path
        .metadata()
        .is_ok_and(|found| found.is_file() && found.len() == 0);
    is_file(path.join(MARKER)) || is_empty_file && is_file(sibling(&disk::resolve(path)))
}

/// Whether `path` holds no data: it is missing, incomplete, an empty file, or a directory with at most an empty `lost+found`.
pub fn is_vacant(path: &Path) -> io::Result<bool> {
    let found = match path.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(true),
        other => other.map_err(|error| at(path, error))?,
    };
    if !found.is_dir() {
        return Ok(found.is_file() && found.len() == 0);
    }
    Ok(is_incomplete(path) || contents(&Tree::open(path)?)?.is_empty())
}

/// A locked and marked path. Dropping it before [`Target::commit`] removes what was written.
pub(crate) struct Target {
    /// The directory or empty file at the path.
    place: Tree,
    lock: File,
    /// The attributes of a place that this receiver has not created.
    original: Option<Attributes>,
    /// The file that replaces the place at the end.
    sibling: Option<Tree>,
    is_committed: bool,
}

impl Target {
    pub fn claim(path: &Path) -> io::Result<Self> {
        disk::check_root(path)?;
        refuse_data(path)?;
        let is_created = create_missing(path).map_err(|error| at(path, error))?;
        let place = Tree::open(&path.canonicalize().map_err(|error| at(path, error))?)?;
        let lock = lock(&place).map_err(|error| at(path, error))?;
        refuse_data(path)?;
        let original = (!is_created).then(|| place.root.attributes()).transpose()?;
        let mut target = Self {
            place,
            lock,
            original,
            sibling: None,
            is_committed: false,
        };
        target.prepare().map_err(|error| at(path, error))?;
        Ok(target)
    }

    fn prepare(&mut self) -> io::Result<()> {
        remove_sibling(&self.place.path)?;
        if self.place.is_file() {
            return self.create_sibling();
        }
        mark(&self.place)?;
        empty(&self.place)
    }

    /// Adapts the target to the type of the source, which only the stream tells.
    pub fn set_type(&mut self, is_file: bool) -> io::Result<()> {
        if is_file && self.sibling.is_none() {
            self.create_sibling()?;
        } else if !is_file && self.place.is_file() {
            remove_sibling(&self.place.path)?;
            self.sibling = None;
            disk::remove_file(&self.place.path, Survives::Crash)?;
            *self = Self::claim(&self.place.path)?;
        }
        Ok(())
    }

    pub fn tree(&self) -> &Tree {
        self.sibling.as_ref().unwrap_or(&self.place)
    }

    /// Declares the synced and verified tree complete. It sets the root's attributes again, because the marker changes its mtime.
    pub fn commit(&mut self, root: &Attributes) -> io::Result<()> {
        let path = &self.place.path;
        disk::check_root(path)?;
        if let Some(sibling) = &self.sibling {
            if !self.place.is_file() {
                unmark(&self.place)?;
                fs::remove_dir(path)?;
            }
            disk::rename(&sibling.path, path, Survives::PowerCut)?;
        } else {
            unmark(&self.place)?;
            self.place.root.set_attributes(root)?;
            self.lock.sync_all()?;
        }
        self.is_committed = true;
        Ok(())
    }

    fn create_sibling(&mut self) -> io::Result<()> {
        let path = sibling(&self.place.path);
        File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        self.sibling = Some(Tree::open(&path)?);
        disk::sync_parent(&path)
    }

    fn discard(&self) -> io::Result<()> {
        if self.sibling.is_some() {
            remove_sibling(&self.place.path)?;
        }
        if self.place.is_file() {
            return Ok(());
        }
        // A commit may have failed after it removed the marker.
        let _ = mark(&self.place);
        empty(&self.place)?;
        unmark(&self.place)?;
        match &self.original {
            Some(attributes) => self.place.root.set_attributes(attributes),
            None => fs::remove_dir(&self.place.path),
        }
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if !self.is_committed {
            // The marker stays if this fails, so the next receiver clears the rest.
            let _ = self.discard();
        }
    }
}

fn refuse_data(path: &Path) -> io::Result<()> {
    if is_vacant(path)? {
        return Ok(());
    }
    Err(at(
        path,
        io::Error::new(ErrorKind::AlreadyExists, "already holds data"),
    ))
}

/// Creates a directory unless the path exists. Returns whether it did.
fn create_missing(path: &Path) -> io::Result<bool> {
    if path.try_exists()? {
        return Ok(false);
    }
    if let Some(parent) = path.parent() {
        disk::create_dirs(parent, 0o755)?;
    }
    match rustix::fs::mkdir(path, Mode::RWXU) {
        Ok(()) => disk::sync_parent(path).map(|()| true),
        Err(_) if path.exists() => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn lock(tree: &Tree) -> io::Result<File> {
    let file = File::open(tree.root.proc_path())?;
    match file.try_lock() {
        // The holder before may have removed or replaced the path.
        Ok(()) if Tree::open(&tree.path)?.root.identity() == tree.root.identity() => Ok(file),
        Err(TryLockError::Error(error)) => Err(error),
        _ => Err(io::Error::new(
            ErrorKind::ResourceBusy,
            "another copy is writing to it",
        )),
    }
}

/// Names the file that receives a single file. A hash stands for the name, which may have the greatest length already.
fn sibling(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default();
    path.with_file_name(format!(
        "{MARKER}-{:032x}",
        u128::from_le_bytes(hash(name.as_bytes()))
    ))
}

fn remove_sibling(path: &Path) -> io::Result<()> {
    let sibling = sibling(path);
    // The parent of a mount point may be read-only.
    if sibling.symlink_metadata().is_ok() {
        disk::remove_file(&sibling, Survives::PowerCut)?;
    }
    Ok(())
}

fn mark(tree: &Tree) -> io::Result<()> {
    if !tree
        .node(MARKER.as_bytes())
        .is_ok_and(|marker| marker.file_type().is_file())
    {
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
        rustix::fs::fsync(rustix::fs::openat(
            &tree.root.fd,
            MARKER,
            flags,
            Mode::RUSR,
        )?)?;
    }
    File::open(tree.root.proc_path())?.sync_all()
}

/// Removes the marker, once the other changes of the root are on the disk.
fn unmark(tree: &Tree) -> io::Result<()> {
    File::open(tree.root.proc_path())?.sync_all()?;
    disk::remove_tree(tree.root.fd.as_fd(), MARKER.as_ref())
}

/// Removes all but the marker and an empty `lost+found`.
fn empty(tree: &Tree) -> io::Result<()> {
    let names = contents(tree)?;
    let mut removed = names.iter().filter(|name| *name != MARKER.as_bytes());
    removed.try_for_each(|name| disk::remove_tree(tree.root.fd.as_fd(), OsStr::from_bytes(name)))
}

/// Lists the root without an empty `lost+found`.
fn contents(tree: &Tree) -> io::Result<Vec<Vec<u8>>> {
    let mut names = names(&tree.root).map_err(|error| tree.at(b"", error))?;
    let path = LOST_AND_FOUND.as_bytes();
    if let Ok(node) = tree.node(path)
        && is_empty_lost_and_found(path, &node)?
    {
        names.retain(|name| name != path);
    }
    Ok(names)
}
