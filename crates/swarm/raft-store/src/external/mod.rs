//! The managers' objects in a key-value store that exists already: etcd, Consul or ZooKeeper.
//!
//! ```text
//!   leader ──► log/…/7, only if it does not exist ──► etcd ──► watch ──► the other managers
//!                                                      │
//!   leader/id: who writes, as long as its lease lasts ◄┘
//! ```
//!
//! Only the order of the entries comes from the store instead of Raft. The entries are the same, so transactions, objects and
//! the managers' group work as ever. This needs nothing of a store but compare-and-swap on one key. A key for each object
//! would need transactions over several keys, which differ between the stores, and could exceed their limits.
//!
//! The lease keeps managers from disturbing each other. It is not what makes writing safe: a new leader first adds an entry of its own,
//! so the next one of a former leader fails.
//!
//! A manager keeps nothing on its disk. All managers encrypt with the same key, which a new one gets when it joins.

mod keys;
mod log;
mod manager;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kv::Expected;
use raft::eraftpb::EntryType;
use swarm_wire::pb;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use self::keys::Keys;
use self::log::{Log, failed};
use self::manager::{Manager, leader_dir};
use crate::applied::Shared;
use crate::error::Error;
use crate::message::{MemberChange, Message};
use crate::runner::Input;
use crate::status::Status;

pub use self::manager::Member;

/// How long a manager may take to give up the lead.
const STOP: Duration = Duration::from_secs(2);

/// A key-value store for the objects of swarms. Each has a directory of its own there.
#[derive(Clone)]
pub struct External {
    /// For people, such as `etcd://host:2379/prefix`.
    pub location: String,
    pub store: Arc<dyn kv::Store>,
}

impl External {
    /// Whether the managers of this swarm use the store.
    pub async fn has_leader(&self, cluster_id: &str) -> Result<bool, Error> {
        let found = self.store.list(&leader_dir(cluster_id)).await;
        Ok(!found.map_err(failed)?.is_empty())
    }

    /// Notes that a manager has left the swarm for good. Once all `members` have, nothing of the swarm stays in the store.
    pub async fn leave(
        &self,
        cluster_id: &str,
        raft_id: u64,
        members: impl IntoIterator<Item = u64>,
    ) -> Result<(), Error> {
        let dir = format!("{cluster_id}/left");
        let key = |id: u64| format!("{dir}/{id}");
        let own = key(raft_id);
        let noted = self.store.put(&own, b"", Expected::Anything, None);
        noted.await.map_err(failed)?;
        let left = self.store.list(&dir).await.map_err(failed)?;
        let has_left = |id: u64| left.iter().any(|entry| entry.key == key(id));
        if members.into_iter().all(has_left) {
            for entry in self.store.list(cluster_id).await.map_err(failed)? {
                let deleted = self.store.delete(&entry.key, Expected::Anything).await;
                deleted.map_err(failed)?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for External {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

/// The task that writes and follows the log. It ends some time after this is dropped.
pub struct Runner {
    inputs: mpsc::UnboundedSender<Input>,
    task: JoinHandle<()>,
    pub keys: Arc<Keys>,
}

impl Runner {
    /// Returns when everything in the log is applied. `first`: the log is new, and this is the swarm's first manager.
    pub async fn start(
        external: External,
        member: Member,
        first: Option<pb::RaftMember>,
        outbox: mpsc::Sender<Message>,
    ) -> Result<(Self, Arc<Shared>, watch::Receiver<Status>), Error> {
        let keys = Arc::new(Keys::new(&member.keys)?);
        let log = Log::new(external.store.clone(), &member.cluster_id, keys.clone())?;
        log.check_format().await?;
        if let Some(first) = first {
            let change = MemberChange::Add(first).encode(0);
            log.append(1, EntryType::EntryConfChange, change).await?;
        }
        let applied = log.applied.clone();
        let manager = Manager::start(external.store, log, &member, outbox).await?;
        let status = manager.status();
        let (inputs, receiver) = mpsc::unbounded_channel();
        let task = tokio::spawn(manager.run(receiver));
        Ok((Self { inputs, task, keys }, applied, status))
    }

    pub fn send(&self, input: Input) -> Result<(), Error> {
        let sent = self.inputs.send(input);
        sent.map_err(|_| Error::Storage("the store is closed".into()))
    }

    /// Returns when another manager can lead. If the store is down, the lease ends by itself.
    pub async fn stop(mut self) {
        drop(self.inputs);
        if timeout(STOP, &mut self.task).await.is_err() {
            self.task.abort();
        }
    }
}
