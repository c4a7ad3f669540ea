//! Walks file trees that may be hostile and may change meanwhile. Symbolic links are not followed.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, statat};

use super::node::{Names, Node};
use crate::error::blocking;

/// The kernel accepts only shorter paths. This also limits the depth, and so the open folders.
const MAX_PATH: usize = 4096;
/// Number of names that a walk keeps in memory. A folder with more is sorted in parts.
const SORTED_NAMES: usize = 100_000;
/// Number of files with several names that [`size`] remembers. Beyond it, each name counts.
const MAX_LINKED: usize = 1_000_000;

/// A file of a tree.
pub(crate) struct Entry<'a> {
    pub node: &'a Node,
    pub path: &'a Path,
    /// Number of folders above it: 0 for the first entry.
    pub depth: usize,
}

/// Visits `top` and everything below it: a folder before its entries, which are sorted by name.
/// `path` is the path of `top`. Leaves out what disappears meanwhile, and fails at a path that is
/// too long.
pub(crate) fn walk(
    top: &Node,
    path: &Path,
    mut visit: impl FnMut(&Entry<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let mut walk = Walk::start(top, path, &mut visit)?;
    while !walk.open.is_empty() {
        match walk.step(&mut visit) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => other?,
        }
    }
    Ok(())
}

#[derive(Default)]
struct Walk {
    /// The folders whose entries are being visited, outermost first.
    open: Vec<Folder>,
    /// Names that were read and not visited yet. The next one is the last.
    names: Vec<OsString>,
}

struct Folder {
    unread: Names,
    path: PathBuf,
    /// Where its names begin in [`Walk::names`].
    first_name: usize,
}

impl Walk {
    fn start(
        node: &Node,
        path: &Path,
        visit: &mut impl FnMut(&Entry<'_>) -> io::Result<()>,
    ) -> io::Result<Self> {
        let mut walk = Self::default();
        walk.enter(node, path.to_owned(), visit)?;
        Ok(walk)
    }

    /// Visits the next entry, or leaves a folder. After an error the walk can go on.
    fn step(&mut self, visit: &mut impl FnMut(&Entry<'_>) -> io::Result<()>) -> io::Result<()> {
        let Some(folder) = self.open.last_mut() else {
            return Ok(());
        };
        if self.names.len() == folder.first_name {
            // Half of the room, so that the folders further down get some.
            let room = (SORTED_NAMES.saturating_sub(self.names.len()) / 2).max(1);
            for name in folder.unread.by_ref().take(room) {
                self.names.push(name?);
            }
            self.names[folder.first_name..].sort_unstable_by(|a, b| b.cmp(a));
        }
        let has_name = self.names.len() > folder.first_name;
        let Some(name) = self.names.pop_if(|_| has_name) else {
            self.open.pop();
            return Ok(());
        };
        let path = folder.path.join(&name);
        if path.as_os_str().len() >= MAX_PATH {
            let text = format!(
                "the path {:.60}… is too long: the limit is {} bytes",
                path.to_string_lossy(),
                MAX_PATH - 1
            );
            return Err(io::Error::new(io::ErrorKind::InvalidFilename, text));
        }
        let node = Node::open(folder.unread.folder()?, name)?;
        self.enter(&node, path, visit)
    }

    fn enter(
        &mut self,
        node: &Node,
        path: PathBuf,
        visit: &mut impl FnMut(&Entry<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        visit(&Entry {
            node,
            path: &path,
            depth: self.open.len(),
        })?;
        if node.kind().is_dir() {
            self.open.push(Folder {
                unread: node.names()?,
                path,
                first_name: self.names.len(),
            });
        }
        Ok(())
    }
}

/// Size of all files below a folder, each hard link counted once. Leaves out files that cannot be
/// reached, and those whose path is too long.
pub fn size(folder: &Path) -> u64 {
    let mut total = 0_u64;
    let mut linked = BTreeSet::new();
    // The open folders, each with the length of its path.
    let top = Node::open(CWD, folder).and_then(|top| top.names());
    let mut open = Vec::from_iter(top.map(|names| (names, 0)));
    while let Some((names, length)) = open.last_mut() {
        let Some(Ok(name)) = names.next() else {
            open.pop();
            continue;
        };
        let length = *length + name.len() + 1;
        if length > MAX_PATH {
            continue;
        }
        let Ok(folder) = names.folder() else {
            continue;
        };
        let Ok(stat) = statat(folder, &name, AtFlags::SYMLINK_NOFOLLOW) else {
            continue;
        };
        if FileType::from_raw_mode(stat.st_mode).is_dir() {
            let below = Node::open(folder, &name).and_then(|node| node.names());
            open.extend(below.map(|names| (names, length)));
        } else if stat.st_nlink < 2 || linked.len() == MAX_LINKED || linked.insert(stat.st_ino) {
            total = total.saturating_add(stat.st_size.unsigned_abs());
        }
    }
    total
}

/// [`size`] on a thread of its own. Only a few folders are measured at a time, so that many requests do not overload the disk.
pub async fn measure(folder: PathBuf) -> u64 {
    static PERMITS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(2);
    let _permit = PERMITS.acquire().await;
    blocking(move || Ok(size(&folder))).await.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::testing::{folder_in_memory, nest, with_small_stack};

    #[test]
    fn visits_in_order_and_counts_hard_links_once() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name);
        std::fs::create_dir_all(file("b/deep")).unwrap();
        std::fs::write(file("b/deep/x"), "12345").unwrap();
        std::fs::hard_link(file("b/deep/x"), file("b/y")).unwrap();
        std::fs::write(file("a"), "1").unwrap();
        std::os::unix::fs::symlink("/", file("c")).unwrap();
        let mut seen = Vec::new();
        let visit = |entry: &Entry<'_>| {
            seen.push(entry.path.display().to_string());
            Ok(())
        };
        let top = Node::open(CWD, dir.path()).unwrap();
        walk(&top, Path::new("/"), visit).unwrap();
        assert_eq!(
            seen,
            ["/", "/a", "/b", "/b/deep", "/b/deep/x", "/b/y", "/c"]
        );
        assert_eq!(size(dir.path()), 5 + 1 + 1);
    }

    #[test]
    fn a_path_that_is_too_long_ends_a_walk_and_hides_nothing_else_from_the_size() {
        let dir = folder_in_memory();
        nest(dir.path(), 2100);
        std::fs::write(dir.path().join("z"), "123").unwrap();
        let top = Node::open(CWD, dir.path()).unwrap();
        let error = with_small_stack(|| walk(&top, Path::new(""), |_| Ok(()))).unwrap_err();
        assert!(error.to_string().contains("limit is 4095 bytes"), "{error}");
        assert_eq!(with_small_stack(|| size(dir.path())), 3);
    }

    #[test]
    fn a_large_folder_is_read_in_parts() {
        let dir = folder_in_memory();
        std::fs::write(dir.path().join("0"), "").unwrap();
        let count = SORTED_NAMES / 2 + 100;
        for name in 1..count {
            std::fs::hard_link(dir.path().join("0"), dir.path().join(name.to_string())).unwrap();
        }
        let mut seen = std::collections::BTreeSet::new();
        let mut visit = |entry: &Entry<'_>| {
            assert!(seen.insert(entry.path.to_owned()));
            Ok(())
        };
        let top = Node::open(CWD, dir.path()).unwrap();
        let mut walk = Walk::start(&top, Path::new(""), &mut visit).unwrap();
        while !walk.open.is_empty() {
            walk.step(&mut visit).unwrap();
            assert!(walk.names.len() <= SORTED_NAMES / 2);
        }
        assert_eq!(seen.len(), 1 + count);
    }
}
