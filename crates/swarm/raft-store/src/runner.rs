//! Runs the replica on a thread of its own, where an fsync may block.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use raft::eraftpb as raftpb;
use swarm_wire::pb;
use tokio::sync::{OwnedMutexGuard, mpsc, oneshot, watch};
use tracing::{error, info};

use crate::applied::Shared;
use crate::error::Error;
use crate::key::Key;
use crate::message::{MemberChange, Message};
use crate::replica::{Event, Replica};
use crate::status::Status;
use crate::storage::{Disk, Written, closed};

/// SwarmKit's.
const TICK: Duration = Duration::from_secs(1);

/// Pause before a replica that has failed, as on a full disk, is opened again.
const RETRY: Duration = Duration::from_secs(1);

pub type Reply = oneshot::Sender<Result<(), Error>>;

/// The store's lock, held until a transaction's changes are applied.
type Transaction = Arc<OwnedMutexGuard<()>>;

pub enum Input {
    Message(raftpb::Message),
    Propose {
        id: u64,
        term: u64,
        actions: Vec<pb::StoreAction>,
        reply: Reply,
        transaction: Transaction,
    },
    Members {
        id: u64,
        change: MemberChange,
        reply: Reply,
    },
    Read {
        id: u64,
        /// `None` when the same question is asked again.
        reply: Option<Reply>,
    },
    Report {
        to: u64,
        is_snapshot: bool,
        delivered: bool,
    },
    Transfer(u64),
    TakeOver(u64),
    Removed,
    /// For an external store.
    WriteWithKey {
        key: Key,
        reply: Reply,
    },
}

/// The thread. It ends when this is dropped.
pub struct Runner {
    inputs: Option<Sender<Input>>,
    thread: Option<JoinHandle<()>>,
}

impl Runner {
    /// Returns when the replica has applied what is known to be committed, and leads if it is alone.
    pub fn start(
        disk: Disk,
        shared: Arc<Shared>,
        contacts: Vec<pb::RaftMember>,
        outbox: mpsc::Sender<Message>,
    ) -> Result<(Self, watch::Receiver<Status>), Error> {
        let (inputs, receiver) = channel();
        let mut thread = Thread {
            disk,
            shared,
            contacts,
            outbox,
            status: watch::Sender::default(),
            requests: HashMap::new(),
            snapshot: None,
        };
        let status = thread.status.subscribe();
        let replica = thread.open()?;
        let thread = std::thread::Builder::new()
            .name("raft".into())
            .spawn(move || thread.run(&receiver, replica))
            .map_err(|error| Error::Storage(format!("start a thread: {error}")))?;
        let runner = Self {
            inputs: Some(inputs),
            thread: Some(thread),
        };
        Ok((runner, status))
    }

    pub fn send(&self, input: Input) -> Result<(), Error> {
        let inputs = self.inputs.as_ref().ok_or_else(closed)?;
        inputs.send(input).map_err(|_| closed())
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        self.inputs = None;
        if let Some(thread) = self.thread.take() {
            // It catches its panics.
            let _ = thread.join();
        }
    }
}

struct Thread {
    disk: Disk,
    shared: Arc<Shared>,
    contacts: Vec<pb::RaftMember>,
    outbox: mpsc::Sender<Message>,
    status: watch::Sender<Status>,
    /// The requests that have not ended.
    requests: HashMap<u64, (Reply, Option<Transaction>)>,
    /// The snapshot that is being written.
    snapshot: Option<JoinHandle<Result<Written, Error>>>,
}

impl Thread {
    fn open(&mut self) -> Result<Replica, Error> {
        let mut replica = Replica::open(&self.disk, self.shared.clone(), self.contacts.clone())?;
        self.process(&mut replica)?;
        if replica.is_alone() {
            replica.campaign();
            self.process(&mut replica)?;
        }
        Ok(replica)
    }

    fn run(mut self, inputs: &Receiver<Input>, mut replica: Replica) {
        loop {
            // The core panics when it sees what cannot be.
            let failure = match catch_unwind(AssertUnwindSafe(|| {
                self.run_until_failure(inputs, &mut replica)
            })) {
                Ok(None) => return,
                Ok(Some(error)) => error.to_string(),
                Err(panic) => panic
                    .downcast_ref::<String>()
                    .cloned()
                    .unwrap_or_else(|| "the Raft core has failed".into()),
            };
            error!(
                error = failure,
                "the managers' store has failed: opening it again"
            );
            loop {
                self.fail(&failure);
                std::thread::sleep(RETRY);
                match catch_unwind(AssertUnwindSafe(|| self.open())) {
                    Ok(Ok(opened)) => {
                        replica = opened;
                        break;
                    }
                    _ if inputs_closed(inputs) => return,
                    _ => {}
                }
            }
        }
    }

    /// Returns `None` when the store was closed.
    fn run_until_failure(
        &mut self,
        inputs: &Receiver<Input>,
        replica: &mut Replica,
    ) -> Option<Error> {
        let mut next_tick = Instant::now() + TICK;
        loop {
            let wait = next_tick.saturating_duration_since(Instant::now());
            match inputs.recv_timeout(wait) {
                Ok(input) => {
                    self.handle(replica, input);
                    // What has arrived meanwhile shares the next fsync.
                    for input in inputs.try_iter() {
                        self.handle(replica, input);
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return None,
            }
            if Instant::now() >= next_tick {
                replica.tick();
                next_tick = Instant::now() + TICK;
            }
            if let Err(error) = self.process(replica) {
                return Some(error);
            }
            let written = self.snapshot.take_if(|thread| thread.is_finished());
            if let Some(Ok(written)) = written.map(JoinHandle::join)
                && let Err(error) = written.and_then(|written| replica.compact(written))
            {
                return Some(error);
            }
        }
    }

    fn handle(&mut self, replica: &mut Replica, input: Input) {
        let (id, started) = match input {
            Input::Message(message) => return replica.step(message),
            Input::Propose {
                id,
                term,
                actions,
                reply,
                transaction,
            } => {
                self.requests.insert(id, (reply, Some(transaction)));
                (id, replica.propose(id, term, actions))
            }
            Input::Members { id, change, reply } => {
                self.requests.insert(id, (reply, None));
                (id, replica.change_members(id, &change))
            }
            Input::Read { id, reply } => {
                // Those that got no answer in time.
                self.requests.retain(|_, (reply, _)| !reply.is_closed());
                if let Some(reply) = reply {
                    self.requests.insert(id, (reply, None));
                }
                replica.read(id);
                return;
            }
            Input::Report {
                to,
                is_snapshot,
                delivered,
            } => return replica.report(to, is_snapshot, delivered),
            Input::Transfer(to) => return replica.transfer(to),
            Input::TakeOver(dead) => return replica.take_over(dead),
            Input::Removed => return replica.was_removed(),
            Input::WriteWithKey { .. } => return,
        };
        if let Err(error) = started {
            self.end(id, Err(error));
        }
    }

    fn end(&mut self, id: u64, result: Result<(), Error>) {
        if let Some((reply, _transaction)) = self.requests.remove(&id) {
            // Nobody waits if the request was dropped.
            let _ = reply.send(result);
        }
    }

    fn process(&mut self, replica: &mut Replica) -> Result<(), Error> {
        let mut done = Vec::new();
        let processed = replica.process(&mut |event| match event {
            // Raft sends again what does not fit.
            Event::Send(message) => drop(self.outbox.try_send(message)),
            Event::Done(id, result) => done.push((id, result)),
            // It is left out while another is written or no thread starts: the next one comes after some more entries.
            Event::Snapshot(snapshot) if self.snapshot.is_none() => {
                let thread = std::thread::Builder::new().spawn(move || snapshot.write());
                self.snapshot = thread.ok();
            }
            Event::Snapshot(_) => {}
        });
        // Before the answers: who gets one may ask at once whether this manager leads.
        let status = replica.status();
        self.status.send_if_modified(|old| {
            if (old.term, old.leader) != (status.term, status.leader) {
                let leader = status.members.get(&status.leader);
                let leader = leader.map_or("none", |member| &member.node_id);
                info!(
                    term = status.term,
                    leader, "Raft's term or leader has changed"
                );
            }
            let changed = *old != status;
            *old = status;
            changed
        });
        for (id, result) in done {
            self.end(id, result);
        }
        processed
    }

    /// Ends all requests and tells the others that this manager takes no part.
    fn fail(&mut self, problem: &str) {
        for (reply, _) in std::mem::take(&mut self.requests).into_values() {
            let _ = reply.send(Err(Error::Storage(problem.to_owned())));
        }
        self.status.send_modify(|status| {
            status.leads = false;
            status.leader = 0;
            status.problem = Some(problem.to_owned());
        });
    }
}

/// Drops what has arrived; returns whether nothing more will.
fn inputs_closed(inputs: &Receiver<Input>) -> bool {
    loop {
        match inputs.try_recv() {
            Ok(_) => {}
            Err(std::sync::mpsc::TryRecvError::Empty) => return false,
            Err(std::sync::mpsc::TryRecvError::Disconnected) => return true,
        }
    }
}
