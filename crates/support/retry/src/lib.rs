//! Exponential backoff with jitter.
//!
//! A [`Backoff`] only computes pauses, so it fits a `sleep`, a `select!` and a core without I/O
//! alike. Jitter shortens a pause by up to a quarter, so that hosts that failed together do not
//! retry together. It never lengthens a pause.

#![forbid(unsafe_code)]

use std::time::Duration;

use rand::{Rng, RngExt as _};

/// Adds jitter to a pause that does not grow.
pub fn jittered(pause: Duration) -> Duration {
    Backoff::new(pause, pause).pause()
}

/// The pauses between the attempts of one operation.
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    failures: u32,
}

impl Backoff {
    /// Starts at `first`, and doubles up to `longest`.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self {
            first,
            longest,
            failures: 0,
        }
    }

    /// Skips the pauses of earlier failures, for a caller that counts its attempts itself.
    #[must_use]
    pub const fn after(self, failures: u32) -> Self {
        Self { failures, ..self }
    }

    /// Counts a failure, and returns the pause before the next attempt.
    #[must_use]
    pub fn pause(&mut self) -> Duration {
        self.pause_with(&mut rand::rng())
    }

    /// Like [`Self::pause`], for a seeded core: the jitter comes from `rng`.
    #[must_use]
    pub fn pause_with(&mut self, rng: &mut impl Rng) -> Duration {
        let pause = self.exact_pause();
        pause - pause.mul_f64(rng.random_range(0.0..0.25))
    }

    /// Like [`Self::pause`] without jitter, for pauses that users configure or see.
    #[must_use]
    pub fn exact_pause(&mut self) -> Duration {
        let pause = self.upcoming();
        self.failures = self.failures.saturating_add(1);
        pause
    }

    /// Whether the pauses have stopped growing.
    pub fn is_at_longest(&self) -> bool {
        self.upcoming() == self.longest
    }

    /// Starts again at the first pause.
    pub fn reset(&mut self) {
        self.failures = 0;
    }

    fn upcoming(&self) -> Duration {
        let factor = 2_u32.saturating_pow(self.failures);
        self.first.saturating_mul(factor).min(self.longest)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng as _;
    use rand::rngs::StdRng;

    use super::*;

    const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));

    #[test]
    fn pauses_double_up_to_the_longest_until_a_reset() {
        let mut backoff = RETRY;
        for seconds in [1, 2, 4, 5, 5] {
            assert_eq!(backoff.is_at_longest(), seconds == 5);
            assert_eq!(backoff.exact_pause(), Duration::from_secs(seconds));
        }
        backoff.reset();
        assert_eq!(backoff.exact_pause(), Duration::from_secs(1));
        assert_eq!(RETRY.after(2).exact_pause(), Duration::from_secs(4));
    }

    #[test]
    fn jitter_shortens_a_pause_by_at_most_a_quarter() {
        let mut backoff = RETRY.after(u32::MAX);
        let pauses: BTreeSet<_> = (0..1000).map(|_| backoff.pause()).collect();
        let allowed = Duration::from_millis(3750)..=Duration::from_secs(5);
        assert!(pauses.iter().all(|pause| allowed.contains(pause)));
        assert!(pauses.len() > 900);
    }

    #[test]
    fn a_seed_decides_the_jitter() {
        let pause = |seed| RETRY.after(1).pause_with(&mut StdRng::seed_from_u64(seed));
        assert_eq!(pause(1), pause(1));
        assert_ne!(pause(1), pause(2));
    }
}
