//! Decides which upstream to ask, and when to give up on a query.
//!
//! Name servers may disagree: the first often knows private names that a public one denies. So they take turns in their order, as
//! with glibc, and only the answer of the one whose turn it is counts. No query learns from an earlier one that a server is down,
//! because it may be back.

use std::time::{Duration, Instant};

/// glibc's default for `options timeout`.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait before the same upstream is asked again. Packets may get lost.
const REPEAT_AFTER: Duration = Duration::from_millis(1300);
/// The number of servers that resolv.conf can name and Docker asks.
const MAX_UPSTREAMS: usize = 3;

/// The attempts to get one query answered, by a list of upstreams in its order.
#[derive(Debug)]
pub(crate) struct Attempts {
    upstreams: usize,
    timeout: Duration,
    /// The index of the upstream whose turn it is.
    current: usize,
    next_query: Instant,
    end_of_turn: Instant,
}

impl Attempts {
    pub fn new(now: Instant, upstreams: usize, timeout: Duration) -> Self {
        let mut attempts = Self {
            upstreams: upstreams.min(MAX_UPSTREAMS),
            timeout,
            current: 0,
            next_query: now,
            end_of_turn: now,
        };
        attempts.begin_turn(now, 0);
        attempts
    }

    fn begin_turn(&mut self, now: Instant, index: usize) {
        self.current = index;
        self.next_query = now;
        self.end_of_turn = now + self.length_of_turn(index);
    }

    /// Follows glibc's `send_dg`.
    fn length_of_turn(&self, index: usize) -> Duration {
        let mut seconds = self.timeout.as_secs() << index;
        if index > 0 {
            seconds /= self.upstreams as u64;
        }
        let length = Duration::from_secs(seconds.max(1));
        // musl gives up after one timeout, so the next server needs a moment before that.
        if index + 1 < self.upstreams {
            length * 9 / 10
        } else {
            length
        }
    }

    /// Returns the index of the upstream whose answer counts, or `None` once all have failed.
    pub fn current(&self) -> Option<usize> {
        (self.current < self.upstreams).then_some(self.current)
    }

    /// Returns the index of an upstream to ask now, if any.
    pub fn poll_transmit(&mut self, now: Instant) -> Option<usize> {
        if now >= self.end_of_turn {
            self.handle_failure(now);
        }
        if now < self.next_query {
            return None;
        }
        self.next_query = now + REPEAT_AFTER;
        self.current()
    }

    /// Goes on to the next upstream, because the current one has refused, has failed or is unreachable.
    pub fn handle_failure(&mut self, now: Instant) {
        if let Some(index) = self.current() {
            self.begin_turn(now, index + 1);
        }
    }

    pub fn poll_timeout(&self) -> Instant {
        self.next_query.min(self.end_of_turn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a query that nobody answers; the upstreams in `failing` fail at once. Returns when which upstream was asked, in
    /// milliseconds, and when the query failed.
    fn run(upstreams: usize, timeout: u64, failing: &[usize]) -> (Vec<(u128, usize)>, u128) {
        let start = Instant::now();
        let mut now = start;
        let mut attempts = Attempts::new(now, upstreams, Duration::from_secs(timeout));
        let mut asked = Vec::new();
        loop {
            if let Some(index) = attempts.poll_transmit(now) {
                asked.push(((now - start).as_millis(), index));
                if failing.contains(&index) {
                    attempts.handle_failure(now);
                }
            } else if attempts.current().is_some() {
                now = attempts.poll_timeout();
            } else {
                return (asked, (now - start).as_millis());
            }
        }
    }

    #[test]
    fn silent_upstreams_take_turns_as_with_glibc() {
        let (asked, end) = run(2, 5, &[]);
        assert_eq!(
            asked[..5],
            [(0, 0), (1300, 0), (2600, 0), (3900, 0), (4500, 1)]
        );
        assert_eq!(end, 9500);
        assert_eq!(run(3, 1, &[]), (vec![(0, 0), (900, 1), (1800, 2)], 2800));
    }

    #[test]
    fn the_next_upstream_is_asked_at_once_after_a_failure() {
        assert_eq!(run(3, 5, &[0, 1]).0[..3], [(0, 0), (0, 1), (0, 2)]);
        assert_eq!(run(4, 5, &[0, 1, 2]), (vec![(0, 0), (0, 1), (0, 2)], 0));
    }

    #[test]
    fn the_only_upstream_is_asked_again() {
        let asked = vec![(0, 0), (1300, 0), (2600, 0), (3900, 0)];
        assert_eq!(run(1, 5, &[]), (asked, 5000));
        assert_eq!(run(0, 5, &[]), (vec![], 0));
    }
}
