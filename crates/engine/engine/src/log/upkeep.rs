//! The daemon's share of a log's rotation. The monitor keeps the log within its limits without it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use engine_types::{Error, Result};

use crate::error::{Doing, blocking};
use crate::log::changes::Changes;
use crate::log::config::Retention;
use crate::log::conmon;
use crate::log::files::LogFiles;

/// Faster than conmon writes, in bytes for each millisecond. Tells when to look again at a log that grows.
const FASTEST: u64 = 500 << 10;
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Compresses the files that are complete. Runs until it is dropped.
pub(crate) async fn compress(files: LogFiles, changes: Changes) {
    repeat(files, changes, |files| {
        files.compress_old().doing("compress the log")?;
        Ok(LONGEST_PAUSE)
    })
    .await;
}

/// Rotates the log of a container that still has a conmon. Runs until it is dropped.
pub(crate) async fn rotate(files: LogFiles, changes: Changes, kept: Retention, bundle: PathBuf) {
    let asked = Arc::new(AtomicU64::new(0));
    repeat(files, changes, move |files| {
        let room =
            conmon::rotate(files.path(), kept.limits, &bundle, &asked).doing("rotate the log")?;
        Ok(Duration::from_millis(room / FASTEST).clamp(SHORTEST_PAUSE, LONGEST_PAUSE))
    })
    .await;
}

/// Does `work` whenever the log has changed, but no sooner than it asks for. A failure, as on a full disk, is tried again.
async fn repeat(
    files: LogFiles,
    mut changes: Changes,
    work: impl Fn(&LogFiles) -> Result<Duration> + Clone + Send + 'static,
) {
    let mut last_error: Option<Error> = None;
    loop {
        let own = files.clone();
        let work = work.clone();
        match blocking(move || work(&own)).await {
            Ok(pause) => {
                tokio::time::sleep(pause).await;
                if changes.changed().await.is_err() {
                    return;
                }
            }
            Err(error) => {
                if last_error.as_ref() != Some(&error) {
                    let log = files.path().display();
                    tracing::warn!(%log, %error, "failed to look after the container's log: trying again");
                }
                last_error = Some(error);
                tokio::time::sleep(LONGEST_PAUSE).await;
            }
        }
    }
}
