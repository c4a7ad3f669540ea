//! Remembers the streams that broke together with a node's connection.
//!
//! A client cannot tell that from the end of the output. The CLI then asks for the exit code of its
//! exec, and would take that of a running process for 0.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

const MAX_REMEMBERED: usize = 4096;

/// The paths of their requests. Clones share them.
#[derive(Clone, Default)]
pub struct CutStreams(Arc<Mutex<VecDeque<String>>>);

impl CutStreams {
    pub fn add(&self, path: &str) {
        let mut paths = self.0.lock();
        paths.push_front(path.to_owned());
        paths.truncate(MAX_REMEMBERED);
    }

    /// Returns true once for each stream that was cut.
    pub fn take(&self, path: &str) -> bool {
        let mut paths = self.0.lock();
        let position = paths.iter().position(|other| other == path);
        position
            .and_then(|position| paths.remove(position))
            .is_some()
    }
}
