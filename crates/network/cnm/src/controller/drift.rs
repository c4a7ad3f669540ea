use std::time::Duration;

use engine_types::pontoon::{Difference, Drift};
use engine_types::{Error, Result};
use netstate::KernelNetwork;

use super::Controller;

/// Limited so that nobody leaves repairs switched off by mistake.
const LONGEST_PAUSE: Duration = Duration::from_secs(600);

impl Controller {
    pub async fn drift(&self) -> Result<Drift> {
        drift(self.0.kernel.as_ref()).await
    }

    pub async fn hold_healing(&self, time: Duration) -> Result<()> {
        hold_healing(self.0.kernel.as_ref(), time).await
    }
}

/// Compares the kernel with the desired rows and repairs nothing (`pontoon drift`).
pub async fn drift(kernel: &dyn KernelNetwork) -> Result<Drift> {
    let found = kernel.compare().await.map_err(Error::system)?;
    let difference = |d: netstate::Difference| Difference {
        netns: d.row.ns().to_string(),
        text: d.text,
    };
    Ok(Drift {
        wanted: found.stats.rows,
        applied: found.stats.applied,
        healed: found.stats.healed,
        failed: found.stats.failed,
        held_seconds: found.paused_for.as_secs_f64().ceil() as u64,
        differences: found.differences.into_iter().map(difference).collect(),
    })
}

/// Pauses the repair of differences for this time. Zero ends the pause.
pub async fn hold_healing(kernel: &dyn KernelNetwork, time: Duration) -> Result<()> {
    if time > LONGEST_PAUSE {
        return Err(Error::invalid(format!(
            "healing can be held for {} seconds at most, not {}",
            LONGEST_PAUSE.as_secs(),
            time.as_secs()
        )));
    }
    if !time.is_zero() {
        tracing::warn!(
            seconds = time.as_secs(),
            "repairs of the kernel's network state are paused on request"
        );
    }
    let paused = kernel.pause_healing(time).await;
    paused.map_err(Error::system)
}
