//! Paces reports of progress, also during long system calls.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Ticker(Instant);

impl Ticker {
    pub fn new() -> Self {
        Self(Instant::now())
    }

    pub fn is_due(&mut self) -> bool {
        let is_due = self.0.elapsed() >= INTERVAL;
        if is_due {
            self.0 = Instant::now();
        }
        is_due
    }
}

/// Runs `work` on another thread, and calls `tick` on this one until it ends.
pub(crate) fn while_ticking<T: Send>(
    mut tick: impl FnMut(),
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    thread::scope(|scope| {
        let (done, result) = mpsc::channel();
        thread::Builder::new().spawn_scoped(scope, move || {
            let _ = done.send(work());
        })?;
        loop {
            match result.recv_timeout(INTERVAL) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Timeout) => tick(),
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    })
}
