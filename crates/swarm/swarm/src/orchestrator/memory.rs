//! What the orchestrator remembers between passes. A new leader starts without it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use super::progress::Progress;
use super::starts::DelayedStarts;

#[derive(Default)]
pub struct Memory {
    pub starts: DelayedStarts,
    /// Rolling updates in progress, by service. A new leader begins them anew with the remaining slots, as SwarmKit's does.
    pub updates: BTreeMap<String, Progress>,
    /// The services with a task that waits for its successor on a drained node.
    pub handovers: BTreeSet<String>,
    /// When to reconcile a service even if nothing changes.
    next_runs: BTreeMap<String, SystemTime>,
}

impl Memory {
    pub fn next_run(&self) -> Option<SystemTime> {
        self.next_runs.values().min().copied()
    }

    /// Returns the services whose next run is due.
    pub fn due(&self, now: SystemTime) -> impl Iterator<Item = String> {
        let due = self.next_runs.iter().filter(move |(_, at)| **at <= now);
        due.map(|(service, _)| service.clone())
    }

    /// Sets when to reconcile the service again, unless that is earlier already.
    pub fn set_next_run(&mut self, service: &str, at: Option<SystemTime>) {
        if let Some(at) = at {
            let next_run = self.next_runs.entry(service.to_owned()).or_insert(at);
            *next_run = at.min(*next_run);
        }
    }

    pub fn clear_next_run(&mut self, service: &str) {
        self.next_runs.remove(service);
    }
}
