//! Stores the task states that nodes report, many in one transaction.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use raft_store::{Store, Tx};
use swarm_wire::pb;
use swarm_wire::pb::update_task_status_request::TaskStatusUpdate;
use tokio::sync::Notify;
use tracing::debug;

use crate::ext::TaskExt as _;
use crate::homes;
use crate::leader::background::Background;
use crate::limits::shorten_status;
use crate::pass::Pass;

/// Number of reports that one transaction stores at most. Others need not wait for long then.
const BATCH: usize = 1024;
/// The same for the size of their tasks.
const BATCH_BYTES: usize = 8 << 20;
/// Pause before reports are stored again.
const RETRY: Duration = Duration::from_secs(1);

/// Reports that are not stored yet. A task has only its latest one here, so the store gets the fewer of them the busier it is.
#[derive(Default)]
pub struct Reports {
    waiting: Mutex<Waiting>,
    arrived: Notify,
}

#[derive(Default)]
struct Waiting {
    tasks: BTreeMap<String, TaskStatusUpdate>,
    closed: bool,
}

impl Reports {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock()
    }

    /// Accepts reports. Returns false if the leader has stopped.
    pub fn add(&self, reports: Vec<TaskStatusUpdate>) -> bool {
        let mut waiting = self.lock();
        if waiting.closed {
            return false;
        }
        for mut report in reports {
            if let Some(status) = &mut report.status {
                shorten_status(status);
            }
            let known = waiting.tasks.get(&report.task_id);
            if known.is_none_or(|known| state(known) <= state(&report)) {
                waiting.tasks.insert(report.task_id.clone(), report);
            }
        }
        self.arrived.notify_one();
        true
    }

    /// Takes back reports that could not be stored, unless their tasks have newer ones.
    fn put_back(&self, reports: Vec<TaskStatusUpdate>) {
        let mut waiting = self.lock();
        for report in reports {
            let known = waiting.tasks.get(&report.task_id);
            if known.is_none_or(|known| state(known) < state(&report)) {
                waiting.tasks.insert(report.task_id.clone(), report);
            }
        }
        self.arrived.notify_one();
    }
}

fn state(report: &TaskStatusUpdate) -> i32 {
    report.status.as_ref().map_or(0, |status| status.state)
}

/// Stores reports until the leader stops; those accepted by then are still stored. Reports that arrive during a transaction are
/// stored together in the next one.
pub async fn run(store: Store, manager_id: String, reports: Arc<Reports>, background: Background) {
    loop {
        let stopping = background.until_stopping(reports.arrived.notified()).await;
        let waiting = {
            let mut waiting = reports.lock();
            waiting.closed = stopping.is_none();
            std::mem::take(&mut waiting.tasks)
        };
        let waiting: Vec<_> = waiting.into_values().collect();
        let failed = store_all(&store, &manager_id, &waiting).await;
        // The nodes take these for delivered, and repeat them only in their next session.
        if !failed.is_empty() {
            reports.put_back(failed);
            background.until_stopping(tokio::time::sleep(RETRY)).await;
        }
        if stopping.is_none() {
            return;
        }
    }
}

/// Stores reports in batches, and returns those to try again.
async fn store_all(
    store: &Store,
    manager_id: &str,
    mut reports: &[TaskStatusUpdate],
) -> Vec<TaskStatusUpdate> {
    let mut failed = Vec::new();
    let mut limit = BATCH;
    while !reports.is_empty() {
        let mut count = reports.len().min(limit);
        let stored = store.update(|tx: &mut Tx| {
            let now = SystemTime::now();
            for (index, report) in reports.iter().enumerate().take(limit) {
                if tx.bytes() >= BATCH_BYTES {
                    count = index;
                    break;
                }
                apply(tx, manager_id, report, now)?;
            }
            Ok::<_, raft_store::Error>(())
        });
        let stored = stored.await;
        // One task that is too large for the store must not hold back the others.
        if count > 1 && matches!(stored, Err(raft_store::Error::Refused(_))) {
            limit = count / 2;
            continue;
        }
        limit = BATCH.min(limit * 2);
        let (batch, rest) = reports.split_at(count);
        reports = rest;
        if let Err(error) = stored {
            log_failed_write!(error, tasks = count, "failed to store reported task states");
            failed.extend_from_slice(batch);
        }
    }
    failed
}

/// Stores a reported state, unless the task is gone or has reached a later state.
pub fn apply(
    tx: &mut Tx,
    manager_id: &str,
    report: &TaskStatusUpdate,
    now: SystemTime,
) -> Result<(), raft_store::Error> {
    let (Some(stored), Some(status)) = (tx.state().tasks.get(&report.task_id), &report.status)
    else {
        return Ok(());
    };
    let old = stored.status.clone().unwrap_or_default();
    if old.state > status.state {
        debug!(
            task.id = report.task_id,
            from = old.state,
            to = status.state,
            "ignored a report of an earlier task state"
        );
        return Ok(());
    }
    let applied = |status: &pb::TaskStatus| pb::TaskStatus {
        applied_by: old.applied_by.clone(),
        applied_at: old.applied_at,
        ..status.clone()
    };
    let has_data = !report.data.is_empty() && !stored.ended();
    let is_new = old != applied(status);
    if !is_new && !has_data {
        return Ok(());
    }
    let mut task = pb::Task::clone(stored);
    task.status = Some(pb::TaskStatus {
        applied_by: manager_id.to_owned(),
        applied_at: Some(now.into()),
        ..status.clone()
    });
    let reported = has_data.then(|| task.clone());
    if is_new {
        tx.update(task)?;
    }
    let Some(task) = reported else {
        return Ok(());
    };
    Pass::once(tx, now, |pass| {
        homes::note_reports(pass, &task, &report.data)
    })
}
