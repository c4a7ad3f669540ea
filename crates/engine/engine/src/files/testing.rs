//! Helpers for tests with deep trees.

use std::path::Path;

use super::directory::TempFolder;
use super::node::Node;

/// A temporary folder in memory. On some disks, removing a folder takes milliseconds.
pub(crate) fn folder_in_memory() -> TempFolder {
    TempFolder::new(Path::new("/dev/shm"), "engine-test-").unwrap()
}

/// Creates `d/d/…` in `dir`.
pub(crate) fn nest(dir: &Path, depth: usize) {
    let mut folder = Node::open(rustix::fs::CWD, dir).unwrap();
    for _ in 0..depth {
        folder = Node::create_folder(&folder, "d".as_ref()).unwrap();
    }
}

/// Runs `work` with a stack that a recursion over a thousand folders overflows.
pub(crate) fn with_small_stack<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(128 << 10);
        thread.spawn_scoped(scope, work).unwrap().join().unwrap()
    })
}
