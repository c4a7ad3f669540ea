//! Counters and durations of the engine's work, for monitoring.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use parking_lot::Mutex;

/// Upper bounds of the buckets of a [`Histogram`], in seconds: those of Docker.
pub const BUCKETS: [f64; 11] = [
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

#[derive(Default)]
pub struct Metrics {
    pub health_checks: AtomicU64,
    pub failed_health_checks: AtomicU64,
    durations: Mutex<BTreeMap<Action, Histogram>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    Container(&'static str),
    Network(&'static str),
}

/// How long actions took.
#[derive(Clone, Debug, Default)]
pub struct Histogram {
    pub count: u64,
    /// Sum of all durations.
    pub seconds: f64,
    /// Number of actions that took no longer than the bound in [`BUCKETS`].
    pub buckets: [u64; BUCKETS.len()],
}

impl Metrics {
    /// Counts an action that has succeeded.
    pub fn record(&self, action: Action, begin: Instant) {
        let seconds = begin.elapsed().as_secs_f64();
        let mut durations = self.durations.lock();
        let histogram = durations.entry(action).or_default();
        histogram.count += 1;
        histogram.seconds += seconds;
        for (count, bound) in histogram.buckets.iter_mut().zip(BUCKETS) {
            *count += u64::from(seconds <= bound);
        }
    }

    pub fn durations(&self) -> BTreeMap<Action, Histogram> {
        self.durations.lock().clone()
    }
}
