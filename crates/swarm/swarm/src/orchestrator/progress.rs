//! The progress of a rolling update.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use raft_store::State;
use swarm_wire::pb;

use super::slots::{self, Key, Tasks};
use crate::ext::TaskExt;

pub struct Progress {
    /// The version of the service's new spec.
    pub version: Option<pb::Version>,
    /// Number of slots to update.
    pub total: usize,
    /// Tasks created by the update, and since when they have been running.
    pub created: BTreeMap<String, Option<SystemTime>>,
    pub failed: BTreeSet<String>,
    /// Slots being updated.
    pub active: BTreeMap<Key, Active>,
    /// Slots whose update has at least started.
    pub started: BTreeSet<Key>,
    /// Slots that were waiting for a node or an address already when their update started.
    pub unplaced: BTreeSet<Key>,
    /// All slots are updated; failures count until this time.
    pub watched_until: Option<SystemTime>,
    pub finished: bool,
}

pub enum Active {
    /// Waits until this task is running.
    Starting(String),
    /// Waits for the delay between two slots to pass.
    Delay(SystemTime),
}

impl Progress {
    pub fn new(service: &pb::Service, total: usize) -> Self {
        Self {
            version: service.spec_version,
            total,
            created: BTreeMap::new(),
            failed: BTreeSet::new(),
            active: BTreeMap::new(),
            started: BTreeSet::new(),
            unplaced: BTreeSet::new(),
            watched_until: None,
            finished: false,
        }
    }

    /// Monitors the first task of each slot that another leader has updated. Their time begins again, because their nodes may not
    /// have reported a failure yet.
    pub fn resume(&mut self, state: &State, service: &Arc<pb::Service>, dirty: &BTreeSet<&Key>) {
        for (key, mut tasks) in slots::all(state, service) {
            tasks.retain(|task| task.spec_version == self.version);
            if let Some(first) = tasks.iter().min_by_key(|task| slots::order(task)) {
                self.created.insert(first.id.clone(), None);
                self.total += usize::from(!dirty.contains(&key));
            }
        }
    }

    pub fn has_started(&self, key: &Key) -> bool {
        self.started.contains(key) || self.active.contains_key(key)
    }

    /// Returns the tasks that the update waits for.
    pub fn starting(&self) -> impl Iterator<Item = &String> {
        self.active.values().filter_map(|active| match active {
            Active::Starting(task) => Some(task),
            Active::Delay(_) => None,
        })
    }

    /// Notes which of the created tasks are running. Returns one that has failed since the last call.
    pub fn check_tasks(
        &mut self,
        state: &State,
        now: SystemTime,
        monitor: Duration,
    ) -> Option<String> {
        let failures = [
            pb::TaskState::Complete,
            pb::TaskState::Failed,
            pb::TaskState::Rejected,
        ];
        let mut newly_failed = None;
        for (id, since) in &mut self.created {
            let Some(task) = state.tasks.get(id) else {
                continue;
            };
            let is_monitored = since.is_none_or(|since| now <= since + monitor);
            if failures.contains(&task.observed()) && is_monitored && self.failed.insert(id.clone())
            {
                newly_failed = Some(id.clone());
            }
            if task.observed() >= pb::TaskState::Running && since.is_none() {
                *since = Some(now);
            }
        }
        newly_failed
    }

    pub fn too_many_failures(&self, config: &pb::UpdateConfig) -> bool {
        self.failed.len() as f32 / self.total as f32 > config.max_failure_ratio
    }

    /// Removes slots from the active ones whose task is running and whose delay has passed.
    pub fn finish_slots(
        &mut self,
        state: &State,
        now: SystemTime,
        delay: Duration,
        slots: &BTreeMap<Key, Tasks>,
    ) {
        for (key, mut active) in std::mem::take(&mut self.active) {
            let Some(slot) = slots.get(&key) else {
                continue;
            };
            // A task that was moved off a silent node never reports, so its replacement counts.
            if let Active::Starting(id) = &mut active
                && let Some(task) = state.tasks.get(id)
                && !task.should_run()
                && !task.has_stopped()
                && let Some(next) = slot
                    .iter()
                    .find(|next| next.should_run() && next.spec_version == self.version)
            {
                id.clone_from(&next.id);
                self.created.entry(next.id.clone()).or_default();
            }
            if let Active::Starting(id) = &active {
                let task = state.tasks.get(id);
                if task.is_none_or(|task| {
                    task.observed() == pb::TaskState::Running
                        || task.has_stopped()
                        || !task.should_run()
                }) {
                    active = Active::Delay(now + delay);
                }
            }
            match active {
                Active::Delay(until) if until <= now => {}
                active => {
                    self.active.insert(key, active);
                }
            }
        }
    }

    /// Returns when the next delay between two slots is over.
    pub fn next_delay_end(&self) -> Option<SystemTime> {
        let delays = self.active.values().filter_map(|active| match active {
            Active::Delay(until) => Some(*until),
            Active::Starting(_) => None,
        });
        delays.min()
    }
}
