//! Recognizes paths that carry pings and no data, such as one through a flood filter that drops all but small UDP packets.
//!
//! Such a narrow path comes after all others, TCP included, until a long probe arrives on it.

use std::time::{Duration, Instant};

use super::{LostSearches, PathState, Paths, Route};

/// So many searches for the MTU have to fail in a row, with an answered ping between any two. An outage fails only one in that way.
const SEARCHES: u8 = 3;
/// Then the path gets another chance even without a trial.
const NARROW_FOR: Duration = Duration::from_secs(300);

impl PathState {
    pub(super) fn is_narrow(&self, now: Instant) -> bool {
        self.lost_searches
            .is_some_and(|lost| lost.count == SEARCHES && now < lost.last + NARROW_FOR)
    }

    /// Takes note of a trial's long probes.
    pub(super) fn handle_train(&mut self, now: Instant, answers: u32) {
        if answers > 0 {
            self.lost_searches = None;
        } else if self.is_narrow(now)
            && let Some(lost) = &mut self.lost_searches
        {
            lost.last = now;
        }
    }
}

impl Paths {
    pub fn is_narrow(&self, now: Instant, route: Route) -> bool {
        self.paths
            .get(&route)
            .is_some_and(|path| path.is_narrow(now))
    }

    pub(super) fn has_narrow_path(&self, now: Instant) -> bool {
        self.paths.values().any(|path| path.is_narrow(now))
    }

    pub fn handle_lost_search(&mut self, now: Instant, route: Route) {
        let path = self.entry(route);
        path.tries = path.tries.max(1);
        let count = match path.lost_searches {
            None => 1,
            Some(lost) if path.answered > Some(lost.last) => SEARCHES.min(lost.count + 1),
            Some(_) => return,
        };
        path.lost_searches = Some(LostSearches { count, last: now });
        self.choose(now);
    }

    pub fn handle_arrived_probe(&mut self, route: Route) {
        self.entry(route).lost_searches = None;
    }
}
