//! The states of this node's tasks, and which of them have not been reported to the managers yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use swarm_wire::pb;
use swarm_wire::pb::update_task_status_request::TaskStatusUpdate;
use tokio::sync::Notify;

use crate::limits::{MAX_BATCH, shorten_status};

/// Maximum number of reports in one call.
const BATCH: usize = 256;

#[derive(Clone, Default)]
pub(super) struct Reporter(Arc<Shared>);

#[derive(Default)]
struct Shared {
    states: Mutex<States>,
    changed: Notify,
}

#[derive(Default)]
struct States {
    current: BTreeMap<String, pb::TaskStatus>,
    data: BTreeMap<String, Vec<pb::DataReport>>,
    unsent: BTreeSet<String>,
}

impl Reporter {
    fn lock(&self) -> MutexGuard<'_, States> {
        self.0.states.lock()
    }

    pub fn set(&self, task_id: &str, mut status: pb::TaskStatus) {
        shorten_status(&mut status);
        let mut states = self.lock();
        states.current.insert(task_id.to_owned(), status);
        states.unsent.insert(task_id.to_owned());
        self.0.changed.notify_one();
    }

    /// Sets what goes with the task's states from now on.
    pub fn set_data(&self, task_id: &str, data: Vec<pb::DataReport>) {
        let mut states = self.lock();
        if data.is_empty() {
            states.data.remove(task_id);
        } else {
            states.data.insert(task_id.to_owned(), data);
        }
    }

    pub fn remove(&self, task_id: &str) {
        let mut states = self.lock();
        states.current.remove(task_id);
        states.data.remove(task_id);
        states.unsent.remove(task_id);
    }

    /// Reports all states again, because a new session has started.
    pub fn report_all(&self) {
        let mut states = self.lock();
        states.unsent = states.current.keys().cloned().collect();
        self.0.changed.notify_one();
    }

    /// Waits for states to report. Only the latest state of each task is reported.
    pub async fn next(&self) -> Vec<TaskStatusUpdate> {
        loop {
            let changed = self.0.changed.notified();
            let batch = self.take();
            if !batch.is_empty() {
                return batch;
            }
            changed.await;
        }
    }

    fn take(&self) -> Vec<TaskStatusUpdate> {
        let mut states = self.lock();
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH
            && bytes < MAX_BATCH
            && let Some(task_id) = states.unsent.pop_first()
        {
            let report = TaskStatusUpdate {
                status: states.current.get(&task_id).cloned(),
                data: states.data.get(&task_id).cloned().unwrap_or_default(),
                task_id,
            };
            bytes += report.encoded_len();
            batch.push(report);
        }
        batch
    }

    pub fn has_unsent(&self) -> bool {
        !self.lock().unsent.is_empty()
    }

    /// Reports the tasks of a batch again that could not be sent, with their latest states.
    pub fn failed(&self, batch: &[TaskStatusUpdate]) {
        let mut states = self.lock();
        for report in batch {
            if states.current.contains_key(&report.task_id) {
                states.unsent.insert(report.task_id.clone());
            }
        }
        self.0.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(state: pb::TaskState) -> pb::TaskStatus {
        pb::TaskStatus {
            state: state.into(),
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn only_the_latest_state_is_reported_and_none_is_lost() {
        let reporter = Reporter::default();
        reporter.set("a", status(pb::TaskState::Accepted));
        reporter.set("a", status(pb::TaskState::Preparing));
        let batch = reporter.next().await;
        let expected = TaskStatusUpdate {
            task_id: "a".into(),
            status: Some(status(pb::TaskState::Preparing)),
            data: Vec::new(),
        };
        assert_eq!(batch, [expected]);
        reporter.set("a", status(pb::TaskState::Running));
        reporter.failed(&batch);
        assert_eq!(
            reporter.next().await[0].status,
            Some(status(pb::TaskState::Running))
        );
        reporter.report_all();
        assert_eq!(reporter.next().await.len(), 1);
        reporter.remove("a");
        reporter.failed(&batch);
        assert!(reporter.take().is_empty());
    }
}
