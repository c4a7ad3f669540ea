//! Problems with settings that do not keep the daemon from starting.

use anyhow::Result;

#[derive(Default)]
pub struct Problems {
    /// Settings that dockerd takes, but that have no effect or another one here.
    pub warnings: Vec<String>,
    /// Invalid values of settings that an earlier release ignored. A host must still start with
    /// them after an upgrade.
    pub mistakes: Vec<String>,
}

impl Problems {
    /// Notes an error as a mistake. The caller goes on without that value.
    pub fn tolerate<T>(&mut self, result: Result<T>) -> Option<T> {
        let note = |error| self.mistakes.push(format!("{error:#}"));
        result.map_err(note).ok()
    }
}
