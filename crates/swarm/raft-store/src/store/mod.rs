//! The store's interface: reading, transactions, watching, and the managers' group.

mod shared_key;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use retry::Backoff;
use swarm_wire::pb;
use tokio::sync::{OwnedMutexGuard, broadcast, mpsc, oneshot, watch};

use crate::applied::Shared;
use crate::error::Error;
use crate::external::{self, External, Member};
use crate::key::Key;
use crate::limits::{MAX_ENTRY, MAX_EXTERNAL_ENTRY};
use crate::message::{MemberChange, Message, decode};
use crate::replica::Replica;
use crate::runner::{Input, Runner};
use crate::state::{Commit, State};
use crate::status::Status;
use crate::storage::{self, Batch, Disk, closed};
use crate::tx::Tx;

/// SwarmKit's limit for the objects in one log entry.
const MAX_ACTIONS: usize = 200;

/// How long a read waits for an election, and after what time it asks again.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const READ_RETRY: Backoff = Backoff::new(Duration::from_secs(2), READ_TIMEOUT);
/// How often a waiting read looks for a new leader.
const LEADER_POLL: Duration = Duration::from_millis(50);
/// How long a request waits while there is a leader. Raft notices a lost leader within 20 s.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
const BUSY_RETRY: Duration = Duration::from_millis(50);
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(20);

/// Messages that wait to be sent. Raft sends again what is dropped.
const OUTBOX: usize = 4096;

/// How a manager gets its store.
#[derive(Clone, Debug)]
pub enum Start {
    /// As the first manager of a new swarm.
    First { node_id: String, addr: String },
    /// As a further manager. Another manager has already added it to the group under this id.
    Joined(pb::JoinResponse),
    /// After a restart.
    Again,
    /// After a restart, as the only manager from now on: the others are lost for good.
    Alone { addr: String },
}

/// What puts the entries in order.
enum LogRunner {
    Raft(Runner, Disk),
    External(external::Runner),
}

/// The managers' store. Clones share it.
#[derive(Clone)]
pub struct Store(Arc<Inner>);

struct Inner {
    shared: Arc<Shared>,
    log: Mutex<Option<LogRunner>>,
    /// Size limit for one entry of the log.
    max_bytes: usize,
    status: watch::Receiver<Status>,
    /// Held during a transaction, until its changes are applied.
    transaction: Arc<tokio::sync::Mutex<()>>,
}

impl Store {
    /// Opens the store in `dir`, whose contents are encrypted with `key`. The only manager of a swarm leads when this returns.
    ///
    /// The messages for other managers have to be sent to them; tell [`Self::report`] what becomes of each.
    pub async fn open(
        dir: PathBuf,
        key: Key,
        start: Start,
    ) -> Result<(Self, mpsc::Receiver<Message>), Error> {
        let opened = tokio::task::spawn_blocking(move || {
            let failed = |error| Error::Storage(format!("open {}: {error}", dir.display()));
            Self::open_blocking(&dir, &key, start).map_err(failed)
        });
        opened
            .await
            .map_err(|error| Error::Storage(error.to_string()))?
    }

    fn open_blocking(
        dir: &std::path::Path,
        key: &Key,
        start: Start,
    ) -> Result<(Self, mpsc::Receiver<Message>), Error> {
        crate::openraft::migrate(dir, key)?;
        let disk = Disk::open(dir, key)?;
        let mut contacts = Vec::new();
        match &start {
            Start::First { node_id, addr } => {
                let member = pb::RaftMember {
                    raft_id: random_id(),
                    node_id: node_id.clone(),
                    addr: addr.clone(),
                    status: None,
                };
                Replica::create(&disk, member)?;
            }
            Start::Joined(joined) => {
                contacts = joined.members.clone();
                disk.write(&Batch {
                    raft_id: Some(joined.raft_id),
                    ..Batch::default()
                })?;
            }
            Start::Again | Start::Alone { .. } => {}
        }
        let shared = Arc::new(Shared::new(disk.snapshot()?)?);
        if let Start::Alone { addr } = start {
            Replica::leave_others(&disk, &shared, addr)?;
        }
        let (outbox, messages) = mpsc::channel(OUTBOX);
        let (runner, status) = Runner::start(disk.clone(), shared.clone(), contacts, outbox)?;
        let inner = Inner {
            shared,
            log: Mutex::new(Some(LogRunner::Raft(runner, disk))),
            max_bytes: MAX_ENTRY,
            status,
            transaction: Arc::default(),
        };
        Ok((Self(Arc::new(inner)), messages))
    }

    /// Opens a swarm's store in a key-value store. If there is no leader, this manager leads when this returns. `first`: the swarm
    /// is new, and this its first manager.
    ///
    /// The messages work as those of [`Self::open`].
    pub async fn open_external(
        external: External,
        member: Member,
        first: Option<pb::RaftMember>,
    ) -> Result<(Self, mpsc::Receiver<Message>), Error> {
        let (outbox, messages) = mpsc::channel(OUTBOX);
        let started = external::Runner::start(external, member, first, outbox).await;
        let (runner, shared, status) = started?;
        let inner = Inner {
            shared,
            log: Mutex::new(Some(LogRunner::External(runner))),
            max_bytes: MAX_EXTERNAL_ENTRY,
            status,
            transaction: Arc::default(),
        };
        Ok((Self(Arc::new(inner)), messages))
    }

    /// Whether the store in `dir`, which must not be open, is encrypted with `key`.
    pub fn is_key_of(dir: &std::path::Path, key: &Key) -> Result<bool, Error> {
        storage::is_key_of(dir, key)
    }

    /// Returns all objects as far as this manager knows them. On a manager that does not lead, the last changes may be missing:
    /// see [`Self::read`].
    pub fn view(&self) -> State {
        self.0.shared.lock().state.clone()
    }

    /// Returns all objects with every change that was confirmed to anyone before this call.
    /// Fails as [`Self::while_there_is_a_leader`] does.
    pub async fn read(&self) -> Result<State, Error> {
        let asked = async {
            let (reply, mut answer) = oneshot::channel();
            let id = random_id();
            let mut reply = Some(reply);
            let mut backoff = READ_RETRY;
            loop {
                let before = self.leader_and_applied_term();
                self.send(Input::Read {
                    id,
                    reply: reply.take(),
                })?;
                // A question is lost without a leader, and until a new one has committed an entry.
                // Otherwise it is rarely repeated: each one costs a round of heartbeats, and
                // Docker's leader sends only one message in each round trip.
                let new_leader = async {
                    while self.leader_and_applied_term() == before {
                        tokio::time::sleep(LEADER_POLL).await;
                    }
                };
                tokio::select! {
                    biased;
                    done = &mut answer => {
                        done.map_err(|_| closed())??;
                        return Ok(self.view());
                    }
                    () = new_leader => backoff.reset(),
                    () = tokio::time::sleep(backoff.pause()) => {}
                }
            }
        };
        self.while_there_is_a_leader(READ_TIMEOUT, asked).await
    }

    fn leader_and_applied_term(&self) -> (u64, u64) {
        let leader = self.0.status.borrow().leader;
        (leader, self.0.shared.lock().last.term)
    }

    /// Waits for a request that needs the leader. Once the time for an `election` is over, it fails
    /// with [`Error::NoLeader`] as soon as no manager leads. A leader that is slow or far gets more
    /// time, and then the error is [`Error::LeaderTimeout`].
    pub async fn while_there_is_a_leader<T>(
        &self,
        election: Duration,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let mut status = self.status();
        let leaderless = async {
            tokio::time::sleep(election).await;
            // An external store that cannot be reached does not report the end of a leader.
            let has_none = |s: &Status| s.leader == 0 || (s.is_external && s.problem.is_some());
            // A closed store has no leader either.
            let _ = status.wait_for(has_none).await;
        };
        tokio::select! {
            biased;
            answer = request => answer,
            () = leaderless => Err(Error::NoLeader),
            () = tokio::time::sleep(LEADER_TIMEOUT) => Err(Error::LeaderTimeout),
        }
    }

    /// Runs a transaction on the leader: calls `f` with the current state, commits its changes with Raft, and returns when they are
    /// applied here.
    ///
    /// If `f` fails or writes nothing, nothing is committed. Changes may still be committed after the future was dropped. Changes
    /// beyond SwarmKit's limits for a log entry (200 objects, 1.5 MiB) are committed in several entries: if the leader fails in
    /// between, only the first ones take effect.
    pub async fn update<T, E: From<Error>>(
        &self,
        f: impl FnOnce(&mut Tx) -> Result<T, E>,
    ) -> Result<T, E> {
        let transaction = self.0.transaction.clone().lock_owned().await;
        let term = {
            let status = self.0.status.borrow();
            if !status.leads {
                return Err(Error::NotLeader.into());
            }
            status.term
        };
        let mut tx = self.0.shared.lock().transaction(SystemTime::now());
        tx.max_entry = self.0.max_bytes;
        let value = f(&mut tx)?;
        if !tx.is_empty() {
            self.commit(term, tx.into_actions(), Arc::new(transaction))
                .await?;
        }
        Ok(value)
    }

    /// Keeps `transaction` until the last entry is applied, even if the future is dropped: the next transaction has to see the changes.
    async fn commit(
        &self,
        term: u64,
        actions: Vec<pb::StoreAction>,
        transaction: Arc<OwnedMutexGuard<()>>,
    ) -> Result<(), Error> {
        let mut answers = Vec::new();
        for actions in split(actions, self.0.max_bytes) {
            answers.push(self.request(|id, reply| Input::Propose {
                id,
                term,
                actions,
                reply,
                transaction: transaction.clone(),
            })?);
        }
        drop(transaction);
        for answer in answers {
            answer.await.map_err(|_| closed())??;
        }
        Ok(())
    }

    /// Returns all commits from now on, in order. A receiver that has missed some continues with the next commit's state.
    pub fn watch(&self) -> broadcast::Receiver<Arc<Commit>> {
        self.0.shared.commits.subscribe()
    }

    /// Wakes whenever there were commits. For those who then [`Self::view`] the newest state.
    pub fn changed(&self) -> watch::Receiver<()> {
        self.0.shared.changed.subscribe()
    }

    /// Who leads, and who the managers are.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.0.status.clone()
    }

    /// Takes a message from another manager, in the parts in which it arrived.
    pub fn receive(&self, parts: &[Vec<u8>]) -> Result<(), Error> {
        let message = decode(parts)?;
        if self.0.shared.lock().removed.contains(&message.from) {
            return Err(Error::Removed);
        }
        self.send(Input::Message(message))
    }

    /// Whether a message says that it is from a manager that was removed.
    pub fn is_from_removed(&self, parts: &[Vec<u8>]) -> bool {
        decode(parts).is_ok_and(|message| self.0.shared.lock().removed.contains(&message.from))
    }

    /// Encrypts all that is on disk with another key. Blocks until that is done. For an external store, see
    /// [`Self::use_shared_key`].
    pub fn replace_key(&self, key: &Key) -> Result<(), Error> {
        let disk = match &*self.0.log() {
            Some(LogRunner::Raft(_, disk)) => disk.clone(),
            _ => return Err(closed()),
        };
        disk.replace_key(key)
    }

    /// Tells Raft what became of a message that was sent to the manager `to`.
    pub fn report(&self, to: u64, is_snapshot: bool, delivered: bool) {
        // Fails once the store is closed.
        let _ = self.send(Input::Report {
            to,
            is_snapshot,
            delivered,
        });
    }

    /// Another manager says that this one was removed from the group.
    pub fn report_removed(&self) {
        let _ = self.send(Input::Removed);
    }

    /// Changes the managers' group, on the leader. Returns when the change is applied here.
    pub async fn change_members(&self, change: MemberChange) -> Result<(), Error> {
        let changed = async {
            loop {
                let change = change.clone();
                let answer = self.request(|id, reply| Input::Members { id, change, reply })?;
                match answer.await.map_err(|_| closed())? {
                    Err(Error::Busy) => tokio::time::sleep(BUSY_RETRY).await,
                    done => return done,
                }
            }
        };
        self.while_there_is_a_leader(MEMBERS_TIMEOUT, changed).await
    }

    /// Hands the leadership over to another manager, if this one leads. [`Self::status`] shows whether that has worked.
    pub fn transfer(&self, to: u64) {
        let _ = self.send(Input::Transfer(to));
    }

    /// Starts an election at once, unless another manager has replaced the `dead` leader. The voters ignore that leader's lease.
    pub fn take_over(&self, dead: u64) {
        let _ = self.send(Input::TakeOver(dead));
    }

    fn send(&self, input: Input) -> Result<(), Error> {
        match &*self.0.log() {
            Some(LogRunner::Raft(runner, _)) => runner.send(input),
            Some(LogRunner::External(runner)) => runner.send(input),
            None => Err(closed()),
        }
    }

    fn request(
        &self,
        input: impl FnOnce(u64, oneshot::Sender<Result<(), Error>>) -> Input,
    ) -> Result<oneshot::Receiver<Result<(), Error>>, Error> {
        let (reply, answer) = oneshot::channel();
        self.send(input(random_id(), reply))?;
        Ok(answer)
    }

    /// Stops writing and following the log, and closes it. After that, other clones can only [`Self::view`].
    pub async fn close(self) {
        let log = self.0.log().take();
        if let Some(LogRunner::External(runner)) = log {
            return runner.stop().await;
        }
        let stopped = tokio::task::spawn_blocking(move || stop(log));
        if let Err(error) = stopped.await {
            tracing::error!(%error, "failed to stop Raft");
        }
    }
}

impl Inner {
    fn log(&self) -> MutexGuard<'_, Option<LogRunner>> {
        self.log.lock()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        let log = self.log().take();
        stop(log);
    }
}

fn stop(log: Option<LogRunner>) {
    if let Some(LogRunner::Raft(runner, disk)) = log {
        // Waits for the thread.
        drop(runner);
        disk.close();
    }
}

/// Not 0, which Raft uses for "nobody", and positive as a signed number.
fn random_id() -> u64 {
    rand::random_range(1..u64::MAX >> 1)
}

pub(crate) fn split(actions: Vec<pb::StoreAction>, max_bytes: usize) -> Vec<Vec<pb::StoreAction>> {
    let mut entries: Vec<Vec<pb::StoreAction>> = Vec::new();
    let mut size = usize::MAX;
    for action in actions {
        let length = action.encoded_len();
        match entries.last_mut() {
            Some(entry) if entry.len() < MAX_ACTIONS && size + length <= max_bytes => {
                size += length;
                entry.push(action);
            }
            _ => {
                size = length;
                entries.push(vec![action]);
            }
        }
    }
    entries
}
