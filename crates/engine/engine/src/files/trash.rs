//! Deletes folders after their request has been answered.

use std::path::PathBuf;

use parking_lot::{Condvar, Mutex};

use super::directory::remove_dir;

/// With less free space than this, or than four times what is to be freed, a write may need that before it is free.
const AMPLE_SPACE: u64 = 4 << 30;

static RUNNING: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

/// The folders must have names by which the next daemon deletes them. `bytes` is their size.
pub(crate) fn delete(folders: Vec<PathBuf>, bytes: u64) {
    let Some(first) = folders.first() else {
        return;
    };
    let space = rustix::fs::statvfs(first);
    let is_ample = space.is_ok_and(|space| {
        space.f_bavail.saturating_mul(space.f_frsize) >= AMPLE_SPACE.max(bytes.saturating_mul(4))
    });
    *RUNNING.lock() += 1;
    let delete = move || {
        folders.iter().for_each(|folder| remove_dir(folder));
        *RUNNING.lock() -= 1;
        ENDED.notify_all();
    };
    if !is_ample || std::thread::Builder::new().spawn(delete.clone()).is_err() {
        delete();
    }
}

/// Blocks until all that was handed to [`delete`] is gone.
pub(crate) fn wait() {
    ENDED.wait_while(&mut RUNNING.lock(), |running| *running > 0);
}
