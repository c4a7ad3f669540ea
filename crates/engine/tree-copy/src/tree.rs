//! Opens and walks the entries of a tree, without following links or entering other file systems.
//!
//! A path in a tree has a NUL between its names, so that paths sort in the order of a walk. The root's path is empty.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{self, Dir, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use crate::node::Node;

/// The file that marks a tree as incomplete.
pub const MARKER: &str = ".pontoon-incomplete";
pub(crate) const LOST_AND_FOUND: &str = "lost+found";

const MAX_PATH: usize = 64 << 10;
/// The longest path that one system call takes.
const MAX_STEP: usize = 4095;

pub(crate) struct Tree {
    pub path: PathBuf,
    pub root: Node,
}

impl Tree {
    pub fn open(path: &Path) -> io::Result<Self> {
        let fd = fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
        let root = Node::new(fd.map_err(|error| at(path, error.into()))?)?;
        if !root.file_type().is_dir() && !root.file_type().is_file() {
            return Err(at(
                path,
                io::Error::other("neither a directory nor a regular file"),
            ));
        }
        Ok(Self {
            path: path.to_owned(),
            root,
        })
    }

    pub fn is_file(&self) -> bool {
        self.root.file_type().is_file()
    }

    pub fn node(&self, path: &[u8]) -> io::Result<Node> {
        let mut fd = None;
        let mut rest = path;
        while !rest.is_empty() {
            let step = if rest.len() > MAX_STEP {
                split_last(&rest[..MAX_STEP]).0
            } else {
                rest
            };
            if step.is_empty() {
                return Err(Errno::NAMETOOLONG.into());
            }
            fd = Some(open_beneath(
                fd.as_ref().unwrap_or(&self.root.fd),
                &with_slashes(step),
            )?);
            rest = rest.get(step.len() + 1..).unwrap_or_default();
        }
        Node::new(fd.map_or_else(|| self.root.fd.try_clone(), Ok)?)
    }

    /// Visits each entry but sockets in the order of their paths. It skips what vanishes, and adds the path to errors.
    pub fn walk(&self, mut visit: impl FnMut(&[u8], &Node) -> io::Result<()>) -> io::Result<()> {
        let mut path = Vec::new();
        self.walk_from(&mut path, &mut visit)
            .map_err(|error| self.at(&path, error))
    }

    fn walk_from(
        &self,
        path: &mut Vec<u8>,
        visit: &mut impl FnMut(&[u8], &Node) -> io::Result<()>,
    ) -> io::Result<()> {
        let root = self.node(path)?;
        visit(path, &root)?;
        if self.is_file() {
            return Ok(());
        }
        // Each level has the length of its directory's path and the names that are left. Only the innermost is open.
        let mut levels = vec![(0, names(&root)?.into_iter())];
        let mut innermost = Some(root);
        while let Some((length, left)) = levels.last_mut() {
            path.truncate(*length);
            let Some(name) = left.next() else {
                levels.pop();
                innermost = None;
                continue;
            };
            if innermost.is_none() {
                innermost = unless_gone(self.node(path))?;
            }
            let Some(parent) = &innermost else { continue };
            if !path.is_empty() {
                path.push(0);
            }
            path.extend(&name);
            check_length(path)?;
            let Some(fd) = unless_gone(open_beneath(&parent.fd, &name))? else {
                continue;
            };
            let node = Node::new(fd)?;
            if !node.file_type().is_socket() {
                visit(path, &node)?;
            }
            if node.file_type().is_dir() {
                levels.push((path.len(), names(&node)?.into_iter()));
                innermost = Some(node);
            }
        }
        Ok(())
    }

    /// Adds an entry's path to an error.
    pub fn at(&self, path: &[u8], error: io::Error) -> io::Error {
        if path.is_empty() {
            return at(&self.path, error);
        }
        let tail = with_slashes(&path[path.len().saturating_sub(1024)..]);
        let gap = if tail.len() < path.len() { "…" } else { "" };
        at(
            &self
                .path
                .join(format!("{gap}{}", String::from_utf8_lossy(&tail))),
            error,
        )
    }
}

pub(crate) fn at(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Lists a directory in sorted order.
pub(crate) fn names(directory: &Node) -> io::Result<Vec<Vec<u8>>> {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let opened = fs::openat(&directory.fd, ".", flags, Mode::empty());
    let mut names = Vec::new();
    if let Some(fd) = unless_gone(opened.map_err(io::Error::from))? {
        for entry in Dir::new(fd)? {
            names.push(entry?.file_name().to_bytes().to_vec());
        }
    }
    names.retain(|name| name != b"." && name != b"..");
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

pub(crate) fn is_empty_lost_and_found(path: &[u8], node: &Node) -> io::Result<bool> {
    Ok(path == LOST_AND_FOUND.as_bytes() && node.file_type().is_dir() && names(node)?.is_empty())
}

/// Splits a path into its directory and its last name.
pub(crate) fn split_last(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|&byte| byte == 0) {
        Some(index) => (&path[..index], &path[index + 1..]),
        None => (&[], path),
    }
}

pub(crate) fn is_below(path: &[u8], directory: &[u8]) -> bool {
    path.strip_prefix(directory)
        .is_some_and(|rest| rest.first() == Some(&0))
}

/// Refuses a path from the stream that does not name an entry below the root.
pub(crate) fn check_path(path: &[u8]) -> io::Result<()> {
    check_length(path)?;
    let is_invalid = |name: &[u8]| matches!(name, b"" | b"." | b"..") || name.contains(&b'/');
    if path == MARKER.as_bytes() || path.split(|&byte| byte == 0).any(is_invalid) {
        return Err(io::Error::new(
            ErrorKind::InvalidData,
            "invalid path in the stream",
        ));
    }
    Ok(())
}

fn check_length(path: &[u8]) -> io::Result<()> {
    if path.len() > MAX_PATH {
        return Err(io::Error::other(format!(
            "the path is longer than {MAX_PATH} bytes"
        )));
    }
    Ok(())
}

fn with_slashes(path: &[u8]) -> Vec<u8> {
    path.iter()
        .map(|&byte| if byte == 0 { b'/' } else { byte })
        .collect()
}

fn open_beneath(directory: impl AsFd, path: &[u8]) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    match fs::openat2(directory, path, flags, Mode::empty(), resolve) {
        Err(Errno::XDEV) => Err(io::Error::new(
            ErrorKind::CrossesDevices,
            "another file system is mounted here",
        )),
        other => Ok(other?),
    }
}

fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result.as_ref().err().and_then(Errno::from_io_error) {
        Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
        _ => result.map(Some),
    }
}
