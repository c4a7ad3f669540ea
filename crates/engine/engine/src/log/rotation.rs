//! Keeps the log of a running container within its limits.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use engine_types::Result;
use tokio::sync::Notify;

use crate::error::{Doing, blocking};
use crate::log::changes::Changes;
use crate::log::files::{Limits, LogFiles};
use crate::runtime::attach::reopen_log;

/// Faster than conmon writes, in bytes for each millisecond. Tells when to look again at a log that grows.
const FASTEST: u64 = 500 << 10;
const LONGEST_PAUSE: u64 = 1000;

const WHAT: &str = "rotate the log";

/// Rotates the log whenever it has reached its maximum size. Runs until it is dropped, or fails.
pub(crate) async fn rotate(
    files: LogFiles,
    limits: Limits,
    bundle: &Path,
    mut changes: Changes,
) -> Result<()> {
    let rotated = Notify::new();
    let mut rotate = async || -> Result<()> {
        let (mut current, mut asked) = (0, false);
        loop {
            let log = std::fs::metadata(files.path()).doing(WHAT)?;
            if log.ino() != current {
                let files = files.clone();
                blocking(move || files.tidy(limits.max_files).doing(WHAT)).await?;
                rotated.notify_one();
                (current, asked) = (log.ino(), false);
            }
            if log.len() >= limits.max_size && !asked {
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
    };
    // Compressing takes longer than rotating, which must not wait for it.
    let compress = async || -> Result<()> {
        if !limits.compress {
            return Ok(());
        }
        loop {
            rotated.notified().await;
            let files = files.clone();
            blocking(move || files.compress_old().doing(WHAT)).await?;
        }
    };
    tokio::try_join!(rotate(), compress()).map(|((), ())| ())
}
