//! Decides which upstream to ask next, and when to give up on a query.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::upstream::Upstream;

/// How long to wait for one upstream before the next one is asked as well.
const NEXT_AFTER: Duration = Duration::from_millis(300);
/// After all upstreams were asked: how long to wait before one is asked again, in turn. Packets may get lost.
const REPEAT_AFTER: Duration = Duration::from_millis(1200);
/// Stub resolvers give up after 5 s, so they get an error before that.
const GIVE_UP_AFTER: Duration = Duration::from_secs(4);
/// The number of servers that resolv.conf can name and Docker asks.
pub(crate) const MAX_UPSTREAMS: usize = 3;
/// How long an upstream that did not answer is asked last.
const DEMOTE_FOR: Duration = Duration::from_secs(10);

/// The attempts to get one query answered, by a list of upstreams in its order.
#[derive(Debug)]
pub(crate) struct Attempts {
    attempts: Vec<Attempt>,
    /// Number of queries sent so far.
    sent: usize,
    next_after: Duration,
    next: Instant,
    give_up: Instant,
}

#[derive(Clone, Debug, Default)]
struct Attempt {
    asked: Option<Instant>,
    /// The upstream refused, failed or is unreachable.
    failed: bool,
}

impl Attempts {
    pub fn new(now: Instant, upstreams: usize) -> Self {
        Self {
            attempts: vec![Attempt::default(); upstreams.min(MAX_UPSTREAMS)],
            sent: 0,
            next_after: NEXT_AFTER,
            next: now,
            give_up: now + GIVE_UP_AFTER,
        }
    }

    /// Waits long enough for Docker's resolver, which gives its first server four seconds before it asks the second.
    pub fn wait_for_docker(&mut self) {
        self.give_up += Duration::from_millis(900);
    }

    /// Asks all upstreams at the same time.
    pub fn all_at_once(mut self) -> Self {
        self.next_after = Duration::ZERO;
        self
    }

    /// Returns the index of an upstream to ask now, if any.
    pub fn poll_transmit(&mut self, now: Instant) -> Option<usize> {
        if now < self.next || self.has_failed(now) {
            return None;
        }
        let count = self.attempts.len();
        while self.attempts[self.sent % count].failed {
            self.sent += 1;
        }
        let index = self.sent % count;
        self.sent += 1;
        self.next = now
            + if self.sent < count {
                self.next_after
            } else {
                REPEAT_AFTER
            };
        self.attempts[index].asked.get_or_insert(now);
        Some(index)
    }

    /// The upstream refused, failed or is unreachable. If there is another one that was not asked yet, it is asked at once.
    pub fn handle_failure(&mut self, now: Instant, upstream: usize) {
        self.attempts[upstream].failed = true;
        if self.sent < self.attempts.len() {
            self.next = now;
        }
    }

    pub fn is_asked(&self, upstream: usize) -> bool {
        self.attempts[upstream].asked.is_some()
    }

    /// Iterates over the upstreams that were asked a while ago and have not answered.
    pub fn unresponsive(&self, now: Instant) -> impl Iterator<Item = usize> {
        let attempts = self.attempts.iter().enumerate();
        let unresponsive = attempts.filter(move |(_, attempt)| {
            !attempt.failed && attempt.asked.is_some_and(|asked| now >= asked + NEXT_AFTER)
        });
        unresponsive.map(|(index, _)| index)
    }

    /// Whether all upstreams have failed or the time is up.
    pub fn has_failed(&self, now: Instant) -> bool {
        now >= self.give_up || self.attempts.iter().all(|attempt| attempt.failed)
    }

    pub fn poll_timeout(&self) -> Instant {
        self.next.min(self.give_up)
    }
}

/// Upstreams that recently did not answer. They are asked last.
#[derive(Debug, Default)]
pub(crate) struct UnresponsiveUpstreams(BTreeMap<Upstream, Instant>);

impl UnresponsiveUpstreams {
    /// Returns the order in which to ask the upstreams, and whether to ask them all at once. This is done from time to
    /// time, to find out whether an unresponsive one answers again.
    pub fn order(&mut self, now: Instant, upstreams: &[Upstream]) -> (Vec<Upstream>, bool) {
        let mut order: Vec<_> = upstreams.iter().take(MAX_UPSTREAMS).copied().collect();
        let mut due = false;
        for upstream in &order {
            if let Some(until) = self.0.get_mut(upstream)
                && *until <= now
            {
                *until = now + DEMOTE_FOR;
                due = true;
            }
        }
        order.sort_by_key(|upstream| self.0.contains_key(upstream));
        (order, due)
    }

    pub fn handle_unresponsive(&mut self, now: Instant, upstream: Upstream) {
        self.0.entry(upstream).or_insert(now + DEMOTE_FOR);
    }

    pub fn handle_response(&mut self, upstream: &Upstream) {
        self.0.remove(upstream);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a query that nobody answers; the upstreams in `failing` fail at once. Returns when which upstream was asked, in
    /// milliseconds, and when the query failed.
    fn run(upstreams: usize, failing: &[usize]) -> (Vec<(u128, usize)>, u128) {
        let start = Instant::now();
        let mut now = start;
        let mut attempts = Attempts::new(now, upstreams);
        let mut asked = Vec::new();
        while !attempts.has_failed(now) {
            match attempts.poll_transmit(now) {
                Some(index) => {
                    asked.push(((now - start).as_millis(), index));
                    if failing.contains(&index) {
                        attempts.handle_failure(now, index);
                    }
                }
                None => now = attempts.poll_timeout(),
            }
        }
        (asked, (now - start).as_millis())
    }

    #[test]
    fn the_next_upstream_is_asked_after_300_ms() {
        let (asked, end) = run(2, &[]);
        assert_eq!(asked, [(0, 0), (300, 1), (1500, 0), (2700, 1), (3900, 0)]);
        assert_eq!(end, 4000);
    }

    #[test]
    fn the_next_upstream_is_asked_at_once_after_a_failure() {
        assert_eq!(run(3, &[0, 1]).0[..3], [(0, 0), (0, 1), (0, 2)]);
        assert_eq!(run(3, &[0, 1, 2]), (vec![(0, 0), (0, 1), (0, 2)], 0));
        assert_eq!(
            run(2, &[1]).0,
            [(0, 0), (300, 1), (1500, 0), (2700, 0), (3900, 0)]
        );
    }

    #[test]
    fn the_only_upstream_is_asked_again() {
        assert_eq!(run(1, &[]).0, [(0, 0), (1200, 0), (2400, 0), (3600, 0)]);
        assert_eq!(run(0, &[]), (vec![], 0));
    }

    #[test]
    fn an_unresponsive_upstream_is_asked_last_until_it_answers() {
        let upstream = |n: u8| Upstream {
            addr: ([198, 18, 0, n], 53).into(),
            from_host: true,
            interface: None,
        };
        let (first, second) = (upstream(1), upstream(2));
        let (mut unresponsive, now) = (UnresponsiveUpstreams::default(), Instant::now());
        let order = |unresponsive: &mut UnresponsiveUpstreams, seconds| {
            let (order, due) =
                unresponsive.order(now + Duration::from_secs(seconds), &[first, second]);
            (order[0] == first, due)
        };
        assert_eq!(order(&mut unresponsive, 0), (true, false));
        unresponsive.handle_unresponsive(now, first);
        assert_eq!(order(&mut unresponsive, 9), (false, false));
        // One query tries it again, the following ones do not.
        assert_eq!(order(&mut unresponsive, 10), (false, true));
        assert_eq!(order(&mut unresponsive, 11), (false, false));
        unresponsive.handle_response(&first);
        assert_eq!(order(&mut unresponsive, 12), (true, false));
    }
}
