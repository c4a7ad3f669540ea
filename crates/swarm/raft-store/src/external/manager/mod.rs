//! A manager's part: it follows the log, and writes to it while it leads.

mod elections;
mod new_key;
mod status;
mod write_back;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use kv::{Event, Lease, Watch};
use prost::Message as _;
use raft::eraftpb::EntryType;
use swarm_wire::pb;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::warn;

use super::log::{Log, failed};
use crate::error::Error;
use crate::key::Key;
use crate::message::Message;
use crate::runner::{Input, Reply};
use crate::settings::limits;
use crate::status::Status;

const TICK: Duration = Duration::from_secs(1);
/// How long a leader that hands over lets others be faster.
const HAND_OVER: Duration = Duration::from_secs(3);

/// Has one key: `id`, the Raft id of the manager that leads.
pub fn leader_dir(cluster_id: &str) -> String {
    format!("{cluster_id}/leader")
}

/// Which manager this is, and of which swarm.
pub struct Member {
    pub cluster_id: String,
    pub node_id: String,
    /// The managers' shared key. While it is being replaced, there is another one.
    pub keys: Vec<Key>,
}

pub struct Manager {
    store: Arc<dyn kv::Store>,
    leader_dir: String,
    node_id: String,
    /// 0 until the log has it.
    raft_id: u64,
    log: Arc<Log>,
    outbox: mpsc::Sender<Message>,
    status: watch::Sender<Status>,
    /// The key of whoever leads, as last seen.
    holder: Option<kv::Entry>,
    /// Set while this manager leads.
    office: Option<Office>,
    rest_until: Instant,
    snapshot: Option<JoinHandle<()>>,
    /// Why the log cannot be read.
    problem: Option<String>,
    /// The last term in which this manager has led.
    own_term: Option<u64>,
    /// For how many ticks the store has had less than this manager.
    ticks_ahead: u32,
}

struct Office {
    lease: Lease,
    /// Index of the leader's first entry.
    term: u64,
}

impl Manager {
    /// Reads the log. Leads if there is no leader.
    pub async fn start(
        store: Arc<dyn kv::Store>,
        log: Log,
        member: &Member,
        outbox: mpsc::Sender<Message>,
    ) -> Result<Self, Error> {
        log.catch_up().await?;
        let mut manager = Self {
            store,
            leader_dir: leader_dir(&member.cluster_id),
            node_id: member.node_id.clone(),
            raft_id: 0,
            log: Arc::new(log),
            outbox,
            status: watch::Sender::default(),
            holder: None,
            office: None,
            rest_until: Instant::now(),
            snapshot: None,
            problem: None,
            own_term: None,
            ticks_ahead: 0,
        };
        let holder = manager.store.get(&manager.leader_key()).await;
        manager.holder = holder.map_err(failed)?;
        manager.lead_if_free().await;
        manager.publish_status();
        Ok(manager)
    }

    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// Ends when nobody can send inputs any more.
    pub async fn run(mut self, mut inputs: mpsc::UnboundedReceiver<Input>) {
        let mut leaders = self.store.watch(&self.leader_dir);
        let mut entries: Option<(String, Watch)> = None;
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let directory = self.log.next_directory();
            if entries
                .as_ref()
                .is_some_and(|(watched, _)| *watched != directory)
            {
                entries = None;
            }
            let (_, changes) = entries.get_or_insert_with(|| {
                let changes = self.store.watch(&directory);
                (directory, changes)
            });
            tokio::select! {
                input = inputs.recv() => match input {
                    Some(input) => self.handle(input).await,
                    None => break,
                },
                event = changes.next() => self.follow(event).await,
                event = leaders.next() => {
                    self.holder = match event {
                        Event::Complete(found) => found.into_iter().next(),
                        Event::Put(entry) => Some(entry),
                        Event::Deleted(_) => None,
                    };
                    self.check_office().await;
                }
                () = expired(self.office.as_ref()) => self.office = None,
                _ = ticks.tick() => self.tick().await,
            }
            self.lead_if_free().await;
            self.publish_status();
        }
        if let Some(office) = self.office.take() {
            office.lease.revoke().await;
        }
    }

    async fn handle(&mut self, input: Input) {
        match input {
            Input::Propose {
                id,
                term,
                actions,
                reply,
                transaction,
            } => {
                let request = pb::InternalRaftRequest {
                    id,
                    action: actions,
                };
                let data = request.encode_to_vec();
                let written = match &self.office {
                    Some(office) if office.term == term => {
                        self.write(EntryType::EntryNormal, data).await
                    }
                    _ => Err(Error::NotLeader),
                };
                self.answer(reply, written);
                drop(transaction);
            }
            Input::Members { id, change, reply } => {
                let change = change.encode(id);
                let written = self.write(EntryType::EntryConfChange, change).await;
                self.answer(reply, written);
            }
            Input::Read {
                reply: Some(reply), ..
            } if !reply.is_closed() => {
                let read = self.log.catch_up().await;
                self.note(&read);
                self.answer(reply, read);
            }
            Input::Transfer(_) => {
                if let Some(office) = self.office.take() {
                    self.rest_until = Instant::now() + HAND_OVER;
                    office.lease.revoke().await;
                }
            }
            Input::TakeOver(dead) => self.remove_dead_leader(dead).await,
            Input::WriteWithKey { key, reply } => self.write_with_key(&key, reply).await,
            // Nothing comes from Raft: the leader's messages only show whether the other managers can be reached.
            Input::Read { .. } | Input::Message(_) | Input::Report { .. } | Input::Removed => {}
        }
    }

    /// Publishes the status first: the caller may look at it as soon as it has the answer.
    fn answer(&mut self, reply: Reply, result: Result<(), Error>) {
        self.publish_status();
        // Fails if nobody waits any more.
        let _ = reply.send(result);
    }

    /// Writes an entry as the leader. After a failure its fate is unknown: only a new leader, which reads the log first, can go on.
    async fn write(&mut self, kind: EntryType, data: Vec<u8>) -> Result<(), Error> {
        let term = self.office.as_ref().ok_or(Error::NotLeader)?.term;
        let written = self.log.append(term, kind, data).await;
        self.note(&written);
        if !matches!(written, Ok(()) | Err(Error::Refused(_))) {
            self.office = None;
        }
        written
    }

    async fn follow(&mut self, event: Event) {
        let followed = match event {
            // After an interruption, the next entries may have been replaced by a snapshot.
            Event::Complete(_) => self.log.catch_up().await,
            Event::Put(entry) if self.log.is_next(&entry) => self.log.accept(&[entry]).await,
            Event::Put(_) | Event::Deleted(_) => return,
        };
        self.note(&followed);
    }

    async fn tick(&mut self) {
        self.write_back_if_lost().await;
        // What a watch has reported is not reported again.
        if self.problem.is_some() {
            let read = self.log.catch_up().await;
            self.note(&read);
        }
        if self.office.is_none() {
            return;
        }
        let applied = self.log.applied.lock().clone();
        for id in applied.members.keys().filter(|id| **id != self.raft_id) {
            // An empty one, which only shows whether the manager can be reached.
            let _ = self.outbox.try_send(Message {
                to: *id,
                parts: vec![Vec::new()],
                is_snapshot: false,
            });
        }
        let interval = limits(&applied.state).snapshot_interval;
        let is_idle = self.snapshot.as_ref().is_none_or(JoinHandle::is_finished);
        if is_idle && applied.last.index >= self.log.last_snapshot().saturating_add(interval) {
            let log = self.log.clone();
            self.snapshot = Some(tokio::spawn(async move {
                if let Err(error) = log.write_snapshot(applied, interval).await {
                    warn!(%error, "failed to write a snapshot to the swarm's external store");
                }
            }));
        }
    }
}

async fn expired(office: Option<&Office>) {
    match office {
        Some(office) => office.lease.expired().await,
        None => pending().await,
    }
}
