//! Nodes that returned from failure and wait for a rejoin, rate-limited by a token bucket.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use rand::rngs::StdRng;

use crate::broadcast::pick;

#[derive(Debug)]
pub struct ReturnedNodes {
    waiting: BTreeSet<String>,
    tokens: usize,
    refill_at: Instant,
    /// Bulk syncs answered since the first node of this burst returned, by network.
    answers: BTreeMap<String, usize>,
}

impl ReturnedNodes {
    /// Nodes contacted at once, and the number of answers after which a network counts as known.
    const BURST: usize = 3;
    const REFILL: Duration = Duration::from_millis(300);

    pub fn new(now: Instant) -> Self {
        Self {
            waiting: BTreeSet::new(),
            tokens: Self::BURST,
            refill_at: now,
            answers: BTreeMap::new(),
        }
    }

    pub fn poll_timeout(&self) -> Option<Instant> {
        (!self.waiting.is_empty()).then_some(self.refill_at)
    }

    pub fn add(&mut self, name: &str) {
        if self.waiting.is_empty() {
            self.answers.clear();
        }
        self.waiting.insert(name.to_owned());
    }

    /// Chooses the nodes to contact now.
    pub fn take(&mut self, now: Instant, rng: &mut StdRng) -> Vec<String> {
        if self.waiting.is_empty() || now < self.refill_at {
            return Vec::new();
        }
        // Idle time refills the bucket too.
        let idle = now.saturating_duration_since(self.refill_at).as_millis();
        let refilled = 1 + (idle / Self::REFILL.as_millis()) as usize;
        self.tokens = (self.tokens + refilled).min(Self::BURST);
        let chosen = pick(rng, self.waiting.iter().cloned().collect(), self.tokens);
        self.tokens -= chosen.len();
        self.refill_at = now + Self::REFILL;
        for name in &chosen {
            self.waiting.remove(name);
        }
        chosen
    }

    /// Counts a bulk sync that was answered for these networks.
    pub fn count_answer(&mut self, networks: &[String]) {
        for id in networks {
            *self.answers.entry(id.clone()).or_default() += 1;
        }
    }

    /// Whether enough peers have answered for a network: another one would add nothing.
    pub fn is_answered(&self, network: &str) -> bool {
        self.answers.get(network).is_some_and(|n| *n >= Self::BURST)
    }

    pub fn waiting(&self) -> impl Iterator<Item = &String> {
        self.waiting.iter()
    }

    pub fn remove(&mut self, name: &str) {
        self.waiting.remove(name);
    }
}
