//! A database that catches up with memory after failed writes.
//!
//! Some changes happen whether or not they can be stored, such as a container's exit. If the disk
//! refuses such a change, the latest value of its key waits here and is tried again every second.
//! Changes for which nobody waits go the same way, so that a stalled disk does not hold their callers up.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use redb::ReadableTable as _;

use crate::database::Database;
use crate::error::Error;
use crate::table::Table;

const RETRY: Duration = Duration::from_secs(1);

/// An entry to set, or to delete when `value` is `None`.
pub struct Change {
    pub table: Table,
    pub key: String,
    pub value: Option<Vec<u8>>,
    /// Combines the new value with the stored one, as [`crate::json::keep_unknown`] does.
    pub merge: fn(Vec<u8>, &[u8]) -> Vec<u8>,
    /// Whether the change is tried again after a failure. Otherwise the caller undoes it.
    pub retry: bool,
}

/// Dropping it makes a last attempt and closes the file.
pub struct RetryingDatabase {
    shared: Arc<Shared>,
    /// Runs from the first change that waits until the sender, which wakes it, is dropped.
    thread: OnceLock<(mpsc::SyncSender<()>, JoinHandle<()>)>,
}

type Backlog = BTreeMap<(Table, String), Change>;

struct Shared {
    database: Database,
    /// Locked during each commit, so that an old value never replaces a newer one.
    backlog: Mutex<Backlog>,
    /// Changes on their way into the backlog. This is never locked during a commit.
    queued: Mutex<Backlog>,
}

impl RetryingDatabase {
    pub fn new(database: Database) -> Self {
        let shared = Shared {
            database,
            backlog: Mutex::default(),
            queued: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
            thread: OnceLock::new(),
        }
    }

    /// Returns the file, for reading. It lacks the changes that still wait.
    pub fn stored(&self) -> &Database {
        &self.shared.database
    }

    /// Commits the changes in one transaction. The backlog is no part of it, because a removal may
    /// fit on a full disk where the backlog does not.
    pub fn write(&self, changes: Vec<Change>) -> Result<(), Error> {
        let mut backlog = self.shared.backlog();
        let result = self.shared.commit(&changes);
        for change in changes {
            if result.is_ok() {
                backlog.remove(&(change.table, change.key));
            } else if change.retry {
                backlog.insert((change.table, change.key.clone()), change);
            }
        }
        if !backlog.is_empty() && self.thread.get().is_none() {
            self.start_thread();
        }
        result
    }

    /// Returns at once, and has another thread commit the changes. A crash can lose them.
    pub fn write_soon(&self, changes: Vec<Change>) {
        let by_key = changes.into_iter().map(|c| ((c.table, c.key.clone()), c));
        self.shared.queued.lock().extend(by_key);
        if self.thread.get().is_none() {
            self.start_thread();
        }
        if let Some((wake, _)) = self.thread.get() {
            // This fails if the thread is about to wake anyway.
            let _ = wake.try_send(());
        }
    }

    /// If the thread cannot be started, the next write tries again.
    fn start_thread(&self) {
        let (wake, woken) = mpsc::sync_channel(1);
        let shared = self.shared.clone();
        let retry = move || {
            while woken.recv_timeout(RETRY) != Err(RecvTimeoutError::Disconnected) {
                shared.catch_up();
            }
        };
        if let Ok(thread) = thread::Builder::new()
            .name("disk-retry".into())
            .spawn(retry)
        {
            self.thread.get_or_init(|| (wake, thread));
        }
    }
}

impl Drop for RetryingDatabase {
    fn drop(&mut self) {
        if let Some((wake, thread)) = self.thread.take() {
            drop(wake);
            let _ = thread.join();
        }
        self.shared.catch_up();
    }
}

impl Shared {
    fn backlog(&self) -> MutexGuard<'_, Backlog> {
        let mut backlog = self.backlog.lock();
        let queued = std::mem::take(&mut *self.queued.lock());
        backlog.extend(queued);
        backlog
    }

    fn catch_up(&self) {
        let mut backlog = self.backlog();
        if !backlog.is_empty() && self.commit(backlog.values()).is_ok() {
            backlog.clear();
        }
    }

    fn commit<'a>(&self, changes: impl IntoIterator<Item = &'a Change>) -> Result<(), Error> {
        let changes = Vec::from_iter(changes);
        self.database.write(|transaction| {
            for run in changes.chunk_by(|a, b| a.table == b.table) {
                let mut table = transaction.open_table(run[0].table.definition())?;
                for change in run {
                    let key = change.key.as_str();
                    let Some(mut value) = change.value.clone() else {
                        table.remove(key)?;
                        continue;
                    };
                    if let Some(stored) = table.get(key)? {
                        value = (change.merge)(value, stored.value());
                    }
                    table.insert(key, value.as_slice())?;
                }
            }
            Ok(())
        })
    }
}
