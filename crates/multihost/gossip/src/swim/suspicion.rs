//! The time until a suspect is declared dead. The more nodes confirm the suspicion, the shorter it gets (Lifeguard).

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::prober::PROBE_INTERVAL;

/// memberlist's `SuspicionMult`.
const SUSPICION_MULT: u32 = 4;
/// memberlist's `SuspicionMaxTimeoutMult`.
const MAX_TIMEOUT_MULT: u32 = 6;
/// Gossip may miss a node, and with it a refutation. So the suspect is asked directly this long before the deadline.
pub const LAST_CALL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct Suspicion {
    start: Instant,
    min: Duration,
    /// Number of confirmations that shorten the timeout to `min`.
    needed: usize,
    /// Names of the nodes that suspect the member, including the first one.
    accusers: BTreeSet<String>,
    last_call: Option<Instant>,
    /// The time that was added for an agent that seems to be frozen.
    respite: Duration,
}

impl Suspicion {
    /// `nodes` is the size of the cluster, including this node and the suspect.
    pub fn new(now: Instant, nodes: usize, accuser: String) -> Self {
        let needed = SUSPICION_MULT as usize - 2;
        let scale = (nodes.max(1) as f64).log10().max(1.0);
        Self {
            start: now,
            min: (SUSPICION_MULT * PROBE_INTERVAL).mul_f64(scale),
            // A small cluster cannot provide the confirmations: use the short timeout from the start.
            needed: if nodes < needed + 2 { 0 } else { needed },
            accusers: BTreeSet::from([accuser]),
            last_call: None,
            respite: Duration::ZERO,
        }
    }

    /// Adds a confirmation. Returns whether it is new and so worth passing on.
    pub fn confirm(&mut self, accuser: &str) -> bool {
        self.accusers.len() - 1 < self.needed && self.accusers.insert(accuser.to_owned())
    }

    /// When the last call is due, and after it the verdict.
    pub fn next_step(&self) -> Instant {
        match self.last_call {
            // A late confirmation can move the deadline into the past.
            Some(call) => self.deadline().max(call + LAST_CALL),
            None => self.deadline() - LAST_CALL,
        }
    }

    /// Returns whether the last call had not been made yet.
    pub fn make_last_call(&mut self, now: Instant) -> bool {
        let is_first = self.last_call.is_none();
        self.last_call.get_or_insert(now);
        is_first
    }

    /// Postpones the verdict once, and with it the last call.
    pub fn grant_respite(&mut self, respite: Duration) {
        if self.respite < respite {
            self.respite = respite;
            self.last_call = None;
        }
    }

    fn deadline(&self) -> Instant {
        let start = self.start + self.respite;
        if self.needed == 0 {
            return start + self.min;
        }
        let confirmed = (self.accusers.len() - 1) as f64;
        let fraction = (confirmed + 1.0).ln() / (self.needed as f64 + 1.0).ln();
        let max = self.min * MAX_TIMEOUT_MULT;
        let timeout = max - (max - self.min).mul_f64(fraction.min(1.0));
        start + timeout.max(self.min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirmations_shorten_the_timeout() {
        let now = Instant::now();
        let mut suspicion = Suspicion::new(now, 10, "a".into());
        let secs = |s: &Suspicion| (s.deadline() - now).as_secs();
        assert_eq!(secs(&suspicion), 24);
        assert!(
            !suspicion.confirm("a"),
            "the accuser does not confirm itself"
        );
        assert!(suspicion.confirm("b"));
        assert_eq!(secs(&suspicion), 11);
        assert!(suspicion.confirm("c"));
        assert_eq!(secs(&suspicion), 4);
        assert!(
            !suspicion.confirm("d"),
            "no more than two confirmations count"
        );
    }

    #[test]
    fn a_small_cluster_uses_the_short_timeout() {
        let now = Instant::now();
        let suspicion = Suspicion::new(now, 3, "a".into());
        assert_eq!(suspicion.deadline() - now, Duration::from_secs(4));
    }
}
