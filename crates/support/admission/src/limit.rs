//! A listener's limits.

use rustix::process::{Resource, getrlimit};

/// How many connections may be open at once.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// Names the connections in the log.
    pub name: &'static str,
    pub per_source: usize,
    pub total: usize,
}

impl Limit {
    /// Lowers the total to a fraction of the files that this process may open.
    pub(crate) fn within_open_files(mut self, divisor: u64) -> Self {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let share = usize::try_from(files / divisor).unwrap_or(usize::MAX);
        self.total = self.total.min(share).max(1);
        self
    }
}
