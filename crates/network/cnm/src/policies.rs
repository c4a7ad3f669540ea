//! The policy filters of this host and the flows that they report, with their locks.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::watching::{AppliedFilters, Watching};

/// All flows are recorded this long after somebody has asked for them.
const WATCH: Duration = Duration::from_secs(15 * 60);

#[derive(Default)]
pub(crate) struct Policies {
    filters: tokio::sync::Mutex<AppliedFilters>,
    watching: Mutex<Watching>,
    /// Flows are recorded even if nobody asks for them.
    watches_always: bool,
    /// Wakes the task that reads the flows: there are filters now, or somebody asks for flows.
    pub needed: Arc<Notify>,
}

impl Policies {
    pub fn new(watches_always: bool) -> Self {
        let policies = Self {
            watches_always,
            ..Self::default()
        };
        if watches_always {
            policies.extend_watch();
            policies.needed.notify_one();
        }
        policies
    }

    /// Locks the filters that the kernel has, to change them or to read their counters.
    pub async fn lock_filters(&self) -> tokio::sync::MutexGuard<'_, AppliedFilters> {
        self.filters.lock().await
    }

    /// Locks the recorded flows. The guard must not be held across an await.
    pub fn watching(&self) -> MutexGuard<'_, Watching> {
        self.watching.lock()
    }

    /// Whether the flows of all networks are recorded, also of those without a policy.
    pub fn is_watched(&self) -> bool {
        self.watched_since(&self.watching()).is_some()
    }

    /// Notes that somebody asks for flows now. Returns whether they were being recorded already.
    pub fn extend_watch(&self) -> bool {
        let mut watching = self.watching();
        let since = self.watched_since(&watching);
        let now = Instant::now();
        watching.period = Some((since.unwrap_or(now), now));
        since.is_some()
    }

    fn watched_since(&self, watching: &Watching) -> Option<Instant> {
        let (since, asked) = watching.period?;
        (self.watches_always || asked.elapsed() < WATCH).then_some(since)
    }
}
