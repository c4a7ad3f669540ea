//! Helpers for errors, blocking work and locks.

use std::fmt::Display;

use engine_types::{Error, Result};

/// Turns the error of another library into a system error that says what was being done: `.doing("create the bundle")`.
pub trait Doing<T> {
    fn doing(self, what: impl Display) -> Result<T>;
}

impl<T, E: Display> Doing<T> for std::result::Result<T, E> {
    fn doing(self, what: impl Display) -> Result<T> {
        self.map_err(|error| Error::system(format!("{what}: {error}")))
    }
}

/// Runs blocking work on a thread of its own.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .doing("run a blocking task")?
}

/// Waits for a future, on a thread that may block.
pub(crate) fn wait<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Handle::current().block_on(future)
}
