//! Keeps the log of a running container within its limits.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use engine_types::{Error, Result};
use tokio::sync::Notify;

use crate::error::{Doing, blocking};
use crate::log::changes::Changes;
use crate::log::files::{Limits, LogFiles};
use crate::runtime::attach::reopen_log;

/// Faster than conmon writes, in bytes for each millisecond. Tells when to look again at a log that grows.
const FASTEST: u64 = 500 << 10;
const LONGEST_PAUSE: u64 = 1000;
/// Pause after a failure, as on a full disk.
const RETRY: Duration = Duration::from_secs(2);

const WHAT: &str = "rotate the log";

/// Rotates the log whenever it has reached its maximum size. Runs until it is dropped.
pub(crate) async fn rotate(files: LogFiles, limits: Limits, bundle: &Path, mut changes: Changes) {
    let rotated = Notify::new();
    let rotate = async {
        let mut last_error = None;
        loop {
            let Err(error) = follow(&files, limits, bundle, &mut changes, &rotated).await;
            pause_after(error, &mut last_error, &files).await;
        }
    };
    // Compressing takes longer than rotating, which must not wait for it.
    let compress = async {
        if !limits.compress {
            return;
        }
        let mut last_error = None;
        loop {
            rotated.notified().await;
            let old = files.clone();
            if let Err(error) = blocking(move || old.compress_old().doing("compress the log")).await
            {
                pause_after(error, &mut last_error, &files).await;
                rotated.notify_one();
            }
        }
    };
    tokio::join!(rotate, compress);
}

/// Rotates until a step fails.
async fn follow(
    files: &LogFiles,
    limits: Limits,
    bundle: &Path,
    changes: &mut Changes,
    rotated: &Notify,
) -> Result<!> {
    let mut current = 0;
    let mut asked = false;
    loop {
        let log = std::fs::metadata(files.path()).doing(WHAT)?;
        if log.ino() != current {
            let files = files.clone();
            blocking(move || files.tidy(limits.max_files).doing(WHAT)).await?;
            rotated.notify_one();
            current = log.ino();
            asked = false;
        }
        if log.len() >= limits.max_size && !asked {
            files.check_next().doing(WHAT)?;
            // If conmon is gone, the container is about to exit.
            if let Err(error) = reopen_log(bundle) {
                tracing::debug!(log = %files.path().display(), %error, "failed to rotate");
            }
            asked = true;
        }
        let left = limits.max_size.saturating_sub(log.len());
        let pause = (left / FASTEST).clamp(1, LONGEST_PAUSE);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        // This cannot fail: the sender stays as long as there are receivers and the folder exists.
        changes.changed().await.doing(WHAT)?;
    }
}

/// Logs an error unless it repeats the last one, and waits for the next attempt.
async fn pause_after(error: Error, last: &mut Option<Error>, files: &LogFiles) {
    if last.as_ref() != Some(&error) {
        let log = files.path().display();
        tracing::warn!(%log, %error, "failed to rotate the container's log: trying again");
    }
    *last = Some(error);
    tokio::time::sleep(RETRY).await;
}
