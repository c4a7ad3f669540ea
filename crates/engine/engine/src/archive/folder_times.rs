//! Times of unpacked folders. They are set last, because creating a file changes its folder's time.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use crate::files::node::Node;
use crate::files::root::Root;

/// Memory for folders that wait for their time, in bytes.
const MEMORY: usize = 16 << 20;
/// Memory for one folder besides its path.
const OVERHEAD: usize = 96;

#[derive(Default)]
pub(super) struct FolderTimes {
    /// Identity and time of each folder.
    waiting: BTreeMap<PathBuf, ((u64, u64), i64)>,
    memory: usize,
}

impl FolderTimes {
    /// Remembers a folder's time. If there is no room, first sets those of the folders that do not
    /// contain it: archives seldom return to them.
    pub fn add(&mut self, root: &Root, path: &Path, folder: &Node, time: i64) -> io::Result<()> {
        if self.memory > MEMORY {
            let open = path
                .ancestors()
                .filter_map(|p| self.waiting.remove_entry(p));
            let open: Vec<_> = open.collect();
            std::mem::take(self).finish(root)?;
            self.waiting.extend(open);
        }
        self.memory += OVERHEAD + path.as_os_str().len();
        let value = (folder.identity(), time);
        self.waiting.insert(path.to_owned(), value);
        Ok(())
    }

    pub fn finish(self, root: &Root) -> io::Result<()> {
        for (path, (identity, time)) in self.waiting {
            // A later entry or the container may have replaced the folder.
            if let Ok(folder) = root.node(&path)
                && folder.kind().is_dir()
                && folder.identity() == identity
            {
                folder.set_times(time)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded_and_an_unfinished_folder_keeps_waiting() {
        let dir = tempfile::tempdir().unwrap();
        let root = Root::open(dir.path()).unwrap();
        root.make_dirs(Path::new("outer")).unwrap();
        let outer = root.node(Path::new("outer")).unwrap();
        let mut times = FolderTimes::default();
        times.add(&root, Path::new("outer"), &outer, 5).unwrap();
        for number in 0..6000 {
            let path = PathBuf::from(format!("outer/{number:x<4000}"));
            times.add(&root, &path, &outer, 6).unwrap();
            assert!(times.waiting.len() < 5000);
        }
        root.make_dirs(Path::new("outer/last")).unwrap();
        times.finish(&root).unwrap();
        assert_eq!(root.node(Path::new("outer")).unwrap().stat.st_mtime, 5);
    }
}
