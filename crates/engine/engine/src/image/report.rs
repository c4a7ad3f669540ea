//! Progress messages of pulls and pushes, which the client draws as one line for each layer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use engine_types::{Result, id};
use parking_lot::Mutex;
use retry::Backoff;
use serde_json::{Value, json};
use tokio::sync::mpsc;

/// At most one progress bar in this time.
const INTERVAL: Duration = Duration::from_millis(100);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(32));

/// Reports on one layer.
#[derive(Clone)]
pub(crate) struct Report {
    send: mpsc::Sender<Result<Value>>,
    id: String,
    /// Kind and time of the last progress bar.
    last: Arc<Mutex<Option<(&'static str, Instant)>>>,
}

impl Report {
    /// `digest` is `sha256:…`; the client sees its first twelve digits.
    pub fn new(send: &mpsc::Sender<Result<Value>>, digest: &str) -> Self {
        Self {
            send: send.clone(),
            id: id::short(digest).to_owned(),
            last: Arc::default(),
        }
    }

    pub async fn status(&self, status: &str) {
        let line = json!({"status": status, "progressDetail": {}, "id": self.id});
        // This fails if the client has gone. Then the whole transfer is cancelled.
        let _ = self.send.send(Ok(line)).await;
    }

    /// Counts down to the attempt after a failed one: 1, 2, 4 … 32 seconds, or as long as the registry asks.
    pub async fn wait_to_retry(&self, failed: u32, error: &registry::Error) {
        tracing::info!(layer = self.id, %error, "transfer failed, trying again");
        let seconds = match error {
            registry::Error::Busy {
                pause: Some(pause), ..
            } => pause.as_secs(),
            _ => BACKOFF
                .after(failed.saturating_sub(1))
                .exact_pause()
                .as_secs(),
        };
        for left in (1..=seconds).rev() {
            let s = if left == 1 { "" } else { "s" };
            self.status(&format!("Retrying in {left} second{s}")).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Draws a progress bar. It is left out if the client is slow, or if there was one just before.
    pub fn progress(&self, status: &'static str, current: u64, total: u64) {
        let mut last = self.last.lock();
        if last.is_some_and(|(same, at)| same == status && at.elapsed() < INTERVAL) {
            return;
        }
        *last = Some((status, Instant::now()));
        let detail = json!({"current": current, "total": total});
        let line = json!({"status": status, "progressDetail": detail, "id": self.id});
        let _ = self.send.try_send(Ok(line));
    }
}
