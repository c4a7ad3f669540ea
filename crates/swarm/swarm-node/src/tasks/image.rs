//! Gets the image that a task's service has pinned.

use std::sync::Arc;
use std::time::Duration;

use swarm::agent::TaskError;
use swarm::images::{Pin, runs_architecture};
use swarm_wire::pb;

use crate::images::{Fetcher, Transfer};

/// Each report of progress is a write to the managers' store, so they become rarer.
const MAX_REPORT_SECONDS: u64 = 5;

#[derive(Default)]
pub struct PinnedImage {
    transfer: Option<Arc<Transfer>>,
    report_seconds: u64,
}

impl PinnedImage {
    /// Returns the local image to run, or `None` if the task has to pull its image. Returns
    /// `TaskError::Pending` from time to time while the transfer goes on.
    pub async fn get(
        &mut self,
        task: &pb::Task,
        images: &Arc<Fetcher>,
    ) -> Result<Option<String>, TaskError> {
        // A leader that knows no pins also chooses nodes of other architectures.
        let fits = |pin: &Pin| runs_architecture(std::env::consts::ARCH, &pin.architecture);
        let Some(pin) = Pin::of(task.spec.as_ref()).filter(fits) else {
            return Ok(None);
        };
        let transfer = self
            .transfer
            .take()
            .unwrap_or_else(|| images.fetch(&pin.id));
        self.report_seconds = MAX_REPORT_SECONDS.min(self.report_seconds + 1);
        let pause = Duration::from_secs(self.report_seconds);
        let Ok(fetched) = tokio::time::timeout(pause, transfer.wait()).await else {
            return Err(TaskError::Pending(
                self.transfer.insert(transfer).progress(),
            ));
        };
        match fetched {
            Ok(()) => Ok(Some(pin.id)),
            Err(error) => Err(TaskError::Fatal(format!(
                "No such image: {}: {error}",
                pin.name
            ))),
        }
    }
}
