//! What the committed entries have made so far: the swarm's objects and the managers' group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use raft::eraftpb::{ConfState, Entry, EntryType};
use swarm_wire::pb;
use tokio::sync::{broadcast, watch};

use crate::error::Error;
use crate::message::MemberChange;
use crate::object::Change;
use crate::state::{Commit, State};
use crate::storage::{Position, Stored};
use crate::tx::Tx;

/// Number of commits that are kept for slow watchers. A watcher that misses some continues with `Commit::state`.
const BACKLOG: usize = 1024;

/// Everything up to the entry `last`. Cloning it is cheap.
#[derive(Clone, Debug, Default)]
pub struct Applied {
    pub last: Position,
    pub state: State,
    /// The managers, by raft id.
    pub members: BTreeMap<u64, pb::RaftMember>,
    /// Raft ids of managers that were removed. They are never used again.
    pub removed: BTreeSet<u64>,
    /// Whether objects have fields that this version does not know, so that it would drop them.
    pub lossy: bool,
}

/// The applied entries, shared with those who read them.
pub struct Shared {
    applied: Mutex<Applied>,
    pub commits: broadcast::Sender<Arc<Commit>>,
    /// For those who only want to know that there was a commit: nothing is kept for them while they are busy.
    pub changed: watch::Sender<()>,
}

impl Shared {
    pub fn new(snapshot: Option<Stored>) -> Result<Self, Error> {
        let applied = snapshot.as_ref().map(Applied::from_snapshot).transpose()?;
        Ok(Self {
            applied: Mutex::new(applied.unwrap_or_default()),
            commits: broadcast::Sender::new(BACKLOG),
            changed: watch::Sender::default(),
        })
    }

    pub fn lock(&self) -> MutexGuard<'_, Applied> {
        self.applied.lock()
    }

    /// Applies a committed entry. Returns the id of its request, and the change of the managers' group if it is one.
    pub fn apply(&self, entry: &Entry) -> Result<(u64, Option<MemberChange>), Error> {
        let last = Position {
            index: entry.index,
            term: entry.term,
        };
        if entry.data.is_empty() {
            // The first entry of each leader.
            self.lock().last = last;
            return Ok((0, None));
        }
        if entry.entry_type() == EntryType::EntryNormal {
            return Ok((self.apply_transaction(last, &entry.data)?, None));
        }
        let (id, change) = MemberChange::decode(&entry.data)?;
        let mut applied = self.lock();
        applied.last = last;
        match &change {
            MemberChange::Add(member) | MemberChange::Update(member) => {
                applied.members.insert(member.raft_id, member.clone());
            }
            MemberChange::Remove(raft_id) => {
                applied.members.remove(raft_id);
                applied.removed.insert(*raft_id);
            }
        }
        Ok((id, Some(change)))
    }

    fn apply_transaction(&self, last: Position, request: &[u8]) -> Result<u64, Error> {
        let decoded = pb::InternalRaftRequest::decode(request)
            .map_err(|error| Error::Storage(format!("log entry {}: {error}", last.index)))?;
        self.lock().lossy |= decoded.encoded_len() != request.len();
        // A decoded object has lists with room for four elements, which takes twice the memory of a copy.
        self.apply_actions(last, decoded.action.clone());
        Ok(decoded.id)
    }

    /// Applies the committed entry that has these actions.
    pub fn apply_actions(&self, last: Position, actions: Vec<pb::StoreAction>) {
        let mut applied = self.lock();
        applied.last = last;
        match applied.state.apply(last.index, actions) {
            Ok(commit) => {
                self.publish(&mut applied, commit);
            }
            Err(error) => {
                tracing::error!(entry = last.index, %error, "a log entry breaks the store's rules: it has no effect");
            }
        }
    }

    /// Replaces everything by what a snapshot contains.
    pub fn restore(&self, snapshot: &Stored) -> Result<(), Error> {
        let restored = Applied::from_snapshot(snapshot)?;
        let mut applied = self.lock();
        let state = restored.state.clone();
        let changes: Vec<Change> = applied.state.diff(&state);
        *applied = restored;
        self.publish(&mut applied, Commit { changes, state });
        Ok(())
    }

    /// Sends a commit while holding the lock, to keep their order.
    fn publish(&self, applied: &mut Applied, commit: Commit) {
        applied.state = commit.state.clone();
        // Fails if nobody watches.
        let _ = self.commits.send(Arc::new(commit));
        self.changed.send_replace(());
    }
}

/// The field `store` of `pb::Snapshot`: its number and its type.
const STORE_FIELD: u8 = 3 << 3 | 2;

/// The parts of `pb::Snapshot`, with the objects still encoded.
#[derive(Clone, PartialEq, prost::Message)]
struct Encoded {
    #[prost(bytes = "vec", tag = "3")]
    store: Vec<u8>,
}

impl Applied {
    /// Begins a transaction on the current objects.
    pub fn transaction(&self, now: SystemTime) -> Tx {
        let mut state = self.state.clone();
        state.version = self.last.index;
        Tx::new(state, now)
    }

    pub fn voters(&self) -> ConfState {
        ConfState {
            voters: self.members.keys().copied().collect(),
            ..Default::default()
        }
    }

    /// Encodes a `pb::Snapshot`, part by part: many objects take hundreds of megabytes.
    pub fn encode(&self, emit: &mut dyn FnMut(&[u8]) -> Result<(), Error>) -> Result<(), Error> {
        let snapshot = pb::Snapshot {
            version: pb::snapshot::Version::V0.into(),
            membership: Some(pb::ClusterSnapshot {
                members: self.members.values().cloned().collect(),
                removed: self.removed.iter().copied().collect(),
            }),
            store: None,
        };
        let mut start = snapshot.encode_to_vec();
        start.push(STORE_FIELD);
        prost::encode_length_delimiter(self.state.encoded_len(), &mut start)
            .map_err(|error| Error::Storage(error.to_string()))?;
        self.state.encode(start, emit)
    }

    pub fn to_snapshot(&self) -> Result<Stored, Error> {
        let mut data = Vec::new();
        self.encode(&mut |part| {
            data.extend_from_slice(part);
            Ok(())
        })?;
        Ok(Stored {
            last: self.last,
            lossy: self.lossy,
            data,
        })
    }

    pub fn from_snapshot(stored: &Stored) -> Result<Self, Error> {
        let index = stored.last.index;
        let invalid = |error| Error::Storage(format!("snapshot {index}: {error}"));
        let decode = || {
            let encoded = Encoded::decode(stored.data.as_slice())?;
            Ok((pb::Snapshot::decode(stored.data.as_slice())?, encoded))
        };
        let (snapshot, encoded) =
            decode().map_err(|error: prost::DecodeError| invalid(error.to_string()))?;
        let store = snapshot.store.unwrap_or_default();
        let membership = snapshot.membership.unwrap_or_default();
        let members = membership.members.into_iter();
        Ok(Self {
            last: stored.last,
            lossy: stored.lossy || store.encoded_len() != encoded.store.len(),
            state: State::from_snapshot(index, store),
            members: members.map(|member| (member.raft_id, member)).collect(),
            removed: membership.removed.into_iter().collect(),
        })
    }
}
