//! One pass of the leader's reconciler: a transaction, with the time and new ids coming from outside.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use raft_store::{Error, Object, State, Tx};
use swarm_wire::pb;
use swarm_wire::prost_types;

use crate::ext::{SlotId, TaskExt};
use crate::limits::shorten;

/// The size that a batch allows for each of its writes, on average.
const BYTES_PER_WRITE: usize = 4 << 10;

/// How much a part of the reconciler may still write in one pass.
#[derive(Clone, Copy)]
pub struct Batch {
    writes: usize,
    bytes: usize,
}

impl Batch {
    const UNLIMITED: Self = Self::new(usize::MAX);

    pub const fn new(writes: usize) -> Self {
        let bytes = writes.saturating_mul(BYTES_PER_WRITE);
        Self { writes, bytes }
    }

    pub fn is_spent(self) -> bool {
        self.writes == 0 || self.bytes == 0
    }
}

/// What orchestrator, allocator and scheduler work with.
pub struct Pass<'a> {
    pub tx: &'a mut Tx,
    pub now: SystemTime,
    pub new_id: &'a mut dyn FnMut() -> String,
    /// The transaction's writes and bytes at which the present batch is full.
    end: Batch,
}

impl<'a> Pass<'a> {
    pub fn new(tx: &'a mut Tx, now: SystemTime, new_id: &'a mut dyn FnMut() -> String) -> Self {
        let end = Batch::UNLIMITED;
        Self {
            tx,
            now,
            new_id,
            end,
        }
    }

    /// Runs `f` in a transaction that is not the reconciler's.
    pub fn once<T>(tx: &mut Tx, now: SystemTime, f: impl FnOnce(&mut Pass) -> T) -> T {
        f(&mut Pass::new(tx, now, &mut crate::id::new_id))
    }

    /// Runs `f`, and takes its writes from `batch`.
    pub fn within<T>(&mut self, batch: &mut Batch, f: impl FnOnce(&mut Self) -> T) -> T {
        self.end.writes = self.tx.writes() + batch.writes;
        self.end.bytes = self.tx.bytes() + batch.bytes;
        let result = f(self);
        batch.writes = self.end.writes.saturating_sub(self.tx.writes());
        batch.bytes = self.end.bytes.saturating_sub(self.tx.bytes());
        self.end = Batch::UNLIMITED;
        result
    }

    /// Whether the batch is spent. A loop over tasks then leaves the rest for the next pass.
    pub fn is_full(&self) -> bool {
        self.tx.writes() >= self.end.writes || self.tx.bytes() >= self.end.bytes
    }

    /// The state including everything that this pass has written so far.
    pub fn state(&self) -> &State {
        self.tx.state()
    }

    pub fn update(&mut self, object: impl Into<Object>) -> Result<(), Error> {
        self.tx.update(object)
    }

    /// Takes the tasks that are in one of the slots out of `waiting`.
    pub fn take_tasks_in(
        &self,
        slots: &BTreeSet<SlotId>,
        waiting: &mut BTreeSet<String>,
    ) -> Vec<String> {
        if slots.is_empty() {
            return Vec::new();
        }
        let tasks = &self.state().tasks;
        let is_in_slot = |id: &String| {
            tasks
                .get(id)
                .is_some_and(|task| slots.contains(&task.slot_id()))
        };
        waiting.extract_if(.., is_in_slot).collect()
    }

    /// Changes a task, if it still exists.
    pub fn change_task(&mut self, id: &str, f: impl FnOnce(&mut pb::Task)) -> Result<(), Error> {
        let Some(task) = self.state().tasks.get(id) else {
            return Ok(());
        };
        let mut new = task.as_ref().clone();
        f(&mut new);
        if new == **task {
            return Ok(());
        }
        self.tx.update(new)
    }

    /// Raises a task's desired state. It never goes back to an earlier one.
    pub fn set_desired(&mut self, id: &str, desired: pb::TaskState) -> Result<(), Error> {
        let task = self.state().tasks.get(id);
        if task.is_none_or(|task| task.desired_state() >= desired) {
            return Ok(());
        }
        self.change_task(id, |task| task.set_desired_state(desired))
    }

    pub fn status(&self, state: pb::TaskState, message: &str) -> pb::TaskStatus {
        pb::TaskStatus {
            state: state.into(),
            message: message.to_owned(),
            timestamp: Some(self.now.into()),
            ..Default::default()
        }
    }

    /// Stores in a task's status why it cannot continue.
    pub fn set_error(&mut self, id: &str, reason: &str) -> Result<(), Error> {
        let now = self.now;
        let mut reason = reason.to_owned();
        shorten(&mut reason);
        self.change_task(id, |task| {
            let status = task.status.get_or_insert_default();
            if status.err != reason {
                status.err = reason;
                status.timestamp = Some(now.into());
            }
        })
    }
}

/// Converts a protobuf duration. A negative one becomes zero, and none is so long that adding it to a time overflows.
pub fn duration(wire: &prost_types::Duration) -> Duration {
    let duration = Duration::try_from(*wire).unwrap_or_default();
    duration.min(Duration::from_nanos(u64::MAX))
}

pub fn time(wire: &prost_types::Timestamp) -> Option<SystemTime> {
    SystemTime::try_from(*wire).ok()
}
