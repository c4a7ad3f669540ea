//! The leader's background tasks: they are started one by one and stopped together.

use std::future::Future;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TrackedFuture;
use tonic::Status;

/// How long a stream's last message waits for a client that reads nothing.
const LAST_MESSAGE: Duration = Duration::from_secs(1);

/// Clones share the tasks.
#[derive(Clone, Default)]
pub(crate) struct Background {
    stopping: CancellationToken,
    running: TaskTracker,
}

impl Background {
    /// Runs a task that ends by itself soon after [`Self::stopping`].
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.running.spawn(boxed::future(task));
    }

    /// Makes [`Self::stop`] wait for `future`, whoever runs it.
    pub fn track<F: Future>(&self, future: F) -> TrackedFuture<F> {
        self.running.track_future(future)
    }

    /// Returns when the tasks have to end.
    pub async fn stopping(&self) {
        self.stopping.cancelled().await;
    }

    /// Runs `future`, and drops it when the tasks have to end: `None`. It must not write to the store, since a transaction that
    /// is dropped may still be committed later.
    pub async fn until_stopping<F: Future>(&self, future: F) -> Option<F::Output> {
        self.stopping.run_until_cancelled(future).await
    }

    /// Tells all tasks to end, and waits until they have.
    pub async fn stop(&self) {
        self.stopping.cancel();
        self.running.close();
        self.running.wait().await;
    }
}

/// Ends a gRPC stream with a status.
pub(super) async fn end_stream<T>(sink: &mpsc::Sender<Result<T, Status>>, status: Status) {
    // The client may have closed the stream first.
    let _ = sink.send_timeout(Err(status), LAST_MESSAGE).await;
}
