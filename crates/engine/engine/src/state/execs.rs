//! Finds execs by id, and forgets those that nobody will ask for.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine_types::{Error, Result};
use parking_lot::Mutex;

use super::exec::Exec;

/// The memory for one container's execs that have ended or were never started: 4,096 ordinary ones.
const IDLE_BUDGET: usize = 16 << 20;
/// What an exec counts for at least.
const MIN_SIZE: usize = 4 << 10;

#[derive(Default)]
pub(crate) struct Execs {
    index: Mutex<Index>,
}

#[derive(Default)]
struct Index {
    by_id: BTreeMap<String, Arc<Exec>>,
    /// The oldest comes first.
    by_container: BTreeMap<String, Vec<Arc<Exec>>>,
}

impl Execs {
    /// Adds an exec, and forgets its container's idle ones that are outdated or past the budget.
    pub fn insert(&self, exec: Arc<Exec>) {
        let index = &mut *self.index.lock();
        let own = index.by_container.entry(exec.container.clone());
        let own = own.or_default();
        let mut used = 0;
        for older in own.iter().rev().filter(|older| older.is_idle()) {
            used += older.size.max(MIN_SIZE);
            if used > IDLE_BUDGET || older.is_outdated() {
                index.by_id.remove(&older.id);
            }
        }
        own.retain(|older| index.by_id.contains_key(&older.id));
        own.push(exec.clone());
        index.by_id.insert(exec.id.clone(), exec);
    }

    pub fn find(&self, id: &str) -> Result<Arc<Exec>> {
        let found = self.index.lock().by_id.get(id).cloned();
        found.ok_or_else(|| Error::not_found(format!("No such exec instance: {id}")))
    }

    /// Returns the ids of a container's execs whose processes run.
    pub fn running(&self, container: &str) -> Vec<String> {
        let index = self.index.lock();
        let own = index.by_container.get(container).into_iter().flatten();
        let running = own.filter(|exec| exec.pid().is_some());
        running.map(|exec| exec.id.clone()).collect()
    }

    pub fn forget(&self, exec: &Exec) {
        let mut index = self.index.lock();
        index.by_id.remove(&exec.id);
        if let Some(own) = index.by_container.get_mut(&exec.container) {
            own.retain(|other| other.id != exec.id);
        }
    }

    pub fn forget_all(&self, container: &str) {
        let mut index = self.index.lock();
        for exec in index.by_container.remove(container).unwrap_or_default() {
            index.by_id.remove(&exec.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use engine_types::container::ExecOptions;

    use super::*;

    fn add(execs: &Execs, id: &str, container: &str, bytes: usize) -> Arc<Exec> {
        let options = ExecOptions {
            cmd: Some(vec!["x".repeat(bytes)]),
            ..ExecOptions::default()
        };
        let exec = Arc::new(Exec::new(id.into(), container.into(), options));
        execs.insert(exec.clone());
        exec
    }

    #[test]
    fn a_flood_of_execs_costs_only_its_containers_oldest_idle_ones() {
        let execs = Execs::default();
        add(&execs, "bystander", "b", 1);
        add(&execs, "starting", "a", 1).claim();
        add(&execs, "never started", "a", 1);
        for number in 0..40 {
            add(&execs, &number.to_string(), "a", 1 << 20);
        }
        for id in ["bystander", "starting", "30", "39"] {
            assert!(execs.find(id).is_ok(), "{id}");
        }
        for id in ["never started", "0", "20"] {
            assert!(execs.find(id).is_err(), "{id}");
        }
        execs.forget_all("a");
        assert_eq!(execs.index.lock().by_id.len(), 1);
    }
}
