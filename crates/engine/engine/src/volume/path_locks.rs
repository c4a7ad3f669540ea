//! Limits the time that the engine waits for file servers.
//!
//! A thread that waits for a dead server cannot be ended. So this work runs on threads of its own, and the engine stops waiting.
//! A thread keeps the lock of its path until the server answers. So there is at most one for each path.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engine_types::{Error, Result};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use crate::error::Doing;

/// How long to wait for a server, and for other users of the same path.
const TIME_LIMIT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct PathLocks(Mutex<BTreeMap<PathBuf, Arc<tokio::sync::Mutex<()>>>>);

pub(crate) struct PathLock {
    path: PathBuf,
    _guard: OwnedMutexGuard<()>,
}

impl PathLocks {
    /// Waits until nobody else has the lock, however long that takes.
    pub async fn lock(&self, path: &Path) -> PathLock {
        let mutex = {
            let mut locks = self.0.lock();
            locks.retain(|_, mutex| Arc::strong_count(mutex) > 1);
            locks.entry(path.to_owned()).or_default().clone()
        };
        PathLock {
            path: path.to_owned(),
            _guard: mutex.lock_owned().await,
        }
    }

    /// Runs work that a file server can block. Returns its result with the lock.
    pub async fn run<T: Send + 'static>(
        &self,
        path: &Path,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<(T, PathLock)> {
        let locked = timeout(TIME_LIMIT, self.lock(path)).await;
        locked.map_err(|_| no_answer(path))?.run(work).await
    }
}

impl PathLock {
    async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<(T, Self)> {
        let path = self.path.clone();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let thread = std::thread::Builder::new().name("file-server".to_owned());
        // If nobody waits any longer, the result is dropped, and the lock with it.
        let started = thread.spawn(move || drop(sender.send((work(), self))));
        started.doing("start a thread")?;
        let done = timeout(TIME_LIMIT, receiver).await;
        let (result, lock) = done
            .map_err(|_| no_answer(&path))?
            .doing(format!("access {}", path.display()))?;
        Ok((result?, lock))
    }
}

fn no_answer(path: &Path) -> Error {
    Error::system(format!(
        "{} did not answer within {} seconds: is its file server reachable?",
        path.display(),
        TIME_LIMIT.as_secs()
    ))
}
