//! Recognises the further names of files with several hard links.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::node::Node;

/// Memory for paths, in bytes. Beyond it, each name of a further file counts as a file of its own.
const MEMORY: usize = 64 << 20;
/// Memory for one file besides its path.
const OVERHEAD: usize = 96;

#[derive(Default)]
pub(crate) struct HardLinks {
    /// The first path of each file, by device and inode.
    first: BTreeMap<(u64, u64), PathBuf>,
    memory: usize,
}

impl HardLinks {
    /// Returns the path at which `file` was seen before. If there is none, remembers `path`.
    pub fn earlier(&mut self, file: &Node, path: &Path) -> Option<&Path> {
        if file.stat.st_nlink < 2 || file.kind().is_dir() {
            return None;
        }
        let identity = file.identity();
        if self.memory < MEMORY && !self.first.contains_key(&identity) {
            self.memory += OVERHEAD + path.as_os_str().len();
            self.first.insert(identity, path.to_owned());
            return None;
        }
        self.first.get(&identity).map(PathBuf::as_path)
    }
}
