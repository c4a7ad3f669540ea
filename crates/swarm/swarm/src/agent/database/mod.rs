//! `worker/tasks.db`: the tasks of this node and their states, so that they keep running without a manager.
//!
//! Starting a container does not wait for the disk. If the engine dies before a started task is stored, the manager sends
//! the task again with its next complete set, and the task's controller adopts the existing container.

use std::collections::BTreeMap;
use std::path::Path;

use disk::{Change, Options, RetryingDatabase, Table};
use prost::Message;
use swarm_wire::pb;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tracing::error;

use crate::ca::Error;

#[cfg(test)]
mod tests;

const TASKS: Table = Table::new("tasks");
/// Task id to the last state that the task has reached.
const STATES: Table = Table::new("states");
const QUEUE: usize = 256;

pub(super) enum Write {
    Task(Box<pb::Task>),
    State(String, pb::TaskStatus),
    Remove(String),
    /// Closes the file. No write may follow.
    Close,
}

#[derive(Clone)]
pub(super) struct Database(mpsc::Sender<Write>);

impl Database {
    /// Opens or creates the file. Returns the stored tasks, and the thread that writes to the file until [`Write::Close`].
    ///
    /// Fails if any entry cannot be read: nobody would stop the container of a task that was skipped.
    pub fn open(dir: &Path) -> Result<(Self, Vec<pb::Task>, JoinHandle<()>), Error> {
        let dir = dir.join("worker");
        let created = disk::create_dirs(&dir, 0o700);
        created.map_err(|e| Error::Other(format!("create {}: {e}", dir.display())))?;
        let open = || {
            let database = disk::Database::open(&dir.join("tasks.db"), Options::default())?;
            let tasks = read(&database)?;
            Ok((database, tasks))
        };
        let (database, tasks) = open().map_err(|e: disk::Error| Error::Other(e.to_string()))?;
        let database = RetryingDatabase::new(database);
        let (sender, mut queue) = mpsc::channel(QUEUE);
        let writer = tokio::task::spawn_blocking(move || {
            let mut batch = Vec::new();
            while queue.blocking_recv_many(&mut batch, QUEUE) > 0 {
                if let Err(error) = database.write(batch.iter().flat_map(changes).collect()) {
                    error!(%error, "failed to store this node's tasks: trying again");
                }
                if batch.iter().any(|write| matches!(write, Write::Close)) {
                    return;
                }
                batch.clear();
            }
        });
        Ok((Self(sender), tasks, writer))
    }

    pub async fn write(&self, write: Write) {
        if self.0.send(write).await.is_err() {
            error!("failed to store a change of this node's tasks: the database is closed");
        }
    }
}

/// Tasks with the states that they had reached.
fn read(database: &disk::Database) -> Result<Vec<pb::Task>, disk::Error> {
    let tasks = database
        .entries(TASKS)?
        .decode(|bytes| pb::Task::decode(bytes))?;
    let states = database
        .entries(STATES)?
        .decode(|bytes| pb::TaskStatus::decode(bytes))?;
    let mut states: BTreeMap<_, _> = states.into_iter().collect();
    let with_state = |(id, mut task): (String, pb::Task)| {
        task.status = states.remove(&id).or(task.status);
        task
    };
    Ok(tasks.into_iter().map(with_state).collect())
}

fn changes(write: &Write) -> Vec<Change> {
    let change = |table, id: &str, value| Change {
        table,
        key: id.to_owned(),
        value,
        merge: |new, _| new,
        retry: true,
    };
    match write {
        Write::Task(task) => vec![change(TASKS, &task.id, Some(task.encode_to_vec()))],
        Write::State(id, status) => vec![change(STATES, id, Some(status.encode_to_vec()))],
        Write::Remove(id) => vec![change(TASKS, id, None), change(STATES, id, None)],
        Write::Close => Vec::new(),
    }
}
