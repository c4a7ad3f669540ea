//! One container while the daemon runs.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use engine_types::{Error, Result};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard, watch};

use crate::error::Doing;
use crate::files::root::Root;
use crate::model::record::Record;
use crate::runtime::process::has_ended;
use crate::streams::{Client, Output};

pub(crate) struct Container {
    pub id: String,
    record: Mutex<Record>,
    /// The deletion of the record is queued or done. It changes only under the record's mutex.
    is_deleted: AtomicBool,
    lifecycle: Arc<tokio::sync::Mutex<()>>,
    /// Shared by each `docker restart`, from its stop to its start.
    pub restarting: tokio::sync::RwLock<()>,
    /// Locked for writing during a start.
    pub starting: tokio::sync::RwLock<()>,
    /// The running process, if there is one.
    pub process: Mutex<Option<Arc<Process>>>,
    pub phase: watch::Sender<Phase>,
    /// Clients that attached before the start.
    pub waiting_clients: Mutex<Vec<Client>>,
    /// Notified when a container that waits for its restart is stopped, started or removed.
    pub cancel_restart: Notify,
    /// Its restart policy has yet to start it after the daemon's start. It does not show as restarting meanwhile, which clients
    /// would take for running.
    pub awaits_first_start: AtomicBool,
    /// Length of the last wait before a restart, in milliseconds.
    pub backoff: AtomicU64,
    /// A task sends the log to the log driver's receiver.
    pub forwards_log: AtomicBool,
}

/// Whether a container is running and how often it has exited, for callers that wait for its exit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Phase {
    pub running: bool,
    /// Number of exits since the daemon started.
    pub exits: u64,
    pub exit_code: i64,
    pub removed: bool,
}

/// The first process of a running container.
pub(crate) struct Process {
    pub pid: i32,
    /// A pidfd: it stays this process's when the number is reused.
    pub handle: OwnedFd,
    /// Output channels of attached clients. They close only after the exit is recorded, because clients then ask for the
    /// exit code.
    pub outputs: Mutex<Vec<Output>>,
}

impl Process {
    /// Opens the file system that the process sees, with its volumes.
    pub fn open_root(&self) -> Result<Root> {
        let root = Root::open(format!("/proc/{}/root", self.pid).as_ref());
        // Asked afterwards: the pid of an ended process may belong to a process of the host by now.
        if has_ended(&self.handle) {
            return Err(Error::conflict("the container is not running any more"));
        }
        root.doing("open the container's file system")
    }

    /// Keeps a client's stream open until the exit is recorded.
    pub fn keep_open(&self, output: Output) {
        let mut outputs = self.outputs.lock();
        outputs.retain(|other| !other.is_closed());
        outputs.push(output);
    }
}

impl Container {
    pub fn new(id: String, record: Record) -> Self {
        let phase = Phase {
            exit_code: record.state.exit_code,
            ..Phase::default()
        };
        Self {
            id,
            record: Mutex::new(record),
            is_deleted: AtomicBool::new(false),
            lifecycle: Arc::default(),
            restarting: tokio::sync::RwLock::default(),
            starting: tokio::sync::RwLock::default(),
            process: Mutex::new(None),
            phase: watch::Sender::new(phase),
            waiting_clients: Mutex::new(Vec::new()),
            cancel_restart: Notify::new(),
            awaits_first_start: AtomicBool::new(false),
            backoff: AtomicU64::new(0),
            forwards_log: AtomicBool::new(false),
        }
    }

    /// Reads from the record without copying it.
    pub fn with<T>(&self, read: impl FnOnce(&Record) -> T) -> T {
        read(&self.record.lock())
    }

    /// Waits for the operations that change the container's life (start, exit, pause, update, remove): they run one at a time.
    /// Fails if one of them has removed it.
    pub async fn lock_lifecycle(&self) -> Result<OwnedMutexGuard<()>> {
        let guard = self.lifecycle.clone().lock_owned().await;
        self.unless_deleted(|_| guard)
    }

    /// Runs `act` before the record's deletion, or not at all. So nothing that `act` stores outlives the container.
    pub fn unless_deleted<T>(&self, act: impl FnOnce(&Record) -> T) -> Result<T> {
        let record = self.record.lock();
        if self.is_deleted.load(Ordering::SeqCst) {
            return Err(Error::not_found(format!("No such container: {}", self.id)));
        }
        Ok(act(&record))
    }

    pub fn set_deleted(&self, is_deleted: bool) {
        let _record = self.record.lock();
        self.is_deleted.store(is_deleted, Ordering::SeqCst);
    }

    /// A copy of the record.
    pub fn record(&self) -> Record {
        self.record.lock().clone()
    }

    /// Changes the record in memory only. [`Inner::save`](crate::engine::Inner::save) writes it to disk.
    pub fn change<T>(&self, change: impl FnOnce(&mut Record) -> T) -> T {
        change(&mut self.record.lock())
    }

    /// Whether its restart policy is about to start it.
    pub fn awaits_restart(&self) -> bool {
        self.awaits_first_start.load(Ordering::SeqCst) || self.with(|r| r.state.restarting)
    }

    pub fn name(&self) -> String {
        self.with(|record| record.name.clone())
    }

    pub fn process(&self) -> Option<Arc<Process>> {
        self.process.lock().clone()
    }

    /// The process, or Docker's error when there is none.
    pub fn running(&self) -> Result<Arc<Process>> {
        self.process().ok_or_else(|| self.not_running())
    }

    pub fn not_running(&self) -> Error {
        Error::conflict(format!("container {} is not running", self.id))
    }
}
