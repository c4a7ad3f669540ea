//! One manager's replica: the Raft core, its log on disk and the objects. It has no clock and no connections; [`crate::Store`] runs it
//! on a thread, and the simulation runs many of them.
//!
//! ```text
//!   propose ─┐                 ┌─► messages to other managers
//!   step ────┼─► Raft core ────┤                                       (`Event`)
//!   tick ────┘    │      │     └─► request 17 is done
//!                 ▼      ▼ committed
//!               disk   objects and members
//! ```
//!
//! [`start`] opens one, [`elections`] says when it wants to lead.
//!
//! Invariant: a message leaves only when what it promises is on disk. Only a leader's own messages may leave before.

mod elections;
mod start;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::Message as _;
use raft::eraftpb::{self as raftpb, Entry, EntryType, MessageType};
use raft::{RawNode, SnapshotStatus, StateRole};
use swarm_wire::pb;

use crate::applied::{Applied, Shared};
use crate::error::Error;
use crate::log::Log;
use crate::message::{MemberChange, Message};
use crate::settings::limits;
use crate::status::Status;
use crate::storage::{Disk, Position, Stored, Written};

/// What a replica wants its owner to do.
#[derive(Debug)]
pub enum Event {
    Send(Message),
    /// The request with this id has ended.
    Done(u64, Result<(), Error>),
    /// Run this elsewhere, and hand the result to [`Replica::compact`].
    Snapshot(Box<NewSnapshot>),
}

/// A snapshot to write. With many objects this takes seconds, in which the replica goes on.
pub struct NewSnapshot {
    disk: Disk,
    applied: Applied,
}

impl std::fmt::Debug for NewSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "snapshot {}", self.applied.last.index)
    }
}

impl NewSnapshot {
    pub fn write(self) -> Result<Written, Error> {
        let mut written = Written::new(self.applied.last, self.applied.lossy);
        let mut write = |part: &[u8]| self.disk.write_part(&mut written, part);
        self.applied.encode(&mut write)?;
        Ok(written)
    }
}

pub struct Replica {
    disk: Disk,
    node: RawNode<Log>,
    shared: Arc<Shared>,
    /// Managers that the log may not name yet. Without them, the first messages after a join could not be answered.
    contacts: BTreeMap<u64, pb::RaftMember>,
    /// Managers whose addition is stored but not applied, by the entry's index. If the leader dies now, they may need this one's vote.
    joining: BTreeMap<u64, pb::RaftMember>,
    /// Ids of proposals that are not applied yet.
    proposed: BTreeSet<u64>,
    /// This leader's requests by the index and term of their entries, which it need not decode then.
    own_entries: BTreeMap<(u64, u64), pb::InternalRaftRequest>,
    /// Reads that wait until an entry is applied: its index and the read's id.
    reads: Vec<(u64, u64)>,
    /// The log's last index when this manager was elected.
    elected_at: Option<u64>,
    last_snapshot: u64,
    lost_log: bool,
    removed: bool,
}

/// `MsgTimeoutNow` makes a candidate whose request for votes is granted although the others still hear their leader.
const TAKE_OVER: MessageType = MessageType::MsgTimeoutNow;

impl Replica {
    /// Whether this is the only manager, also according to entries that are not committed yet.
    pub fn is_alone(&self) -> bool {
        let applied = self.shared.lock();
        let mut members = applied.members.keys().chain(self.contacts.keys());
        !applied.members.is_empty()
            && self.joining.is_empty()
            && members.all(|id| *id == self.node.raft.id)
    }

    /// Takes a message of another manager.
    pub fn step(&mut self, mut message: raftpb::Message) {
        let me = self.node.raft.id;
        match message.msg_type() {
            // For an earlier manager at this address.
            _ if message.to != me => return,
            // Only the leader proposes.
            MessageType::MsgPropose => return,
            TAKE_OVER if !self.may_lead() => return,
            // A leader tells each follower only of entries that the follower has confirmed.
            MessageType::MsgHeartbeat
                if message.term >= self.node.raft.term
                    && message.commit > self.node.raft.raft_log.last_index() =>
            {
                self.lost_log = true;
                // Only a new term makes the leader forget what this manager has confirmed.
                self.node.raft.pre_vote = false;
                return;
            }
            MessageType::MsgSnapshot => add_voter(&mut message, me),
            _ => {}
        }
        // An error means that the sender is not a member here yet.
        let _ = self.node.step(message);
    }

    /// This manager is not a member any more: it must not disturb the others with elections.
    pub fn was_removed(&mut self) {
        self.removed = true;
    }

    /// Proposes a transaction, if this manager still leads in `term`. `id` must be unique.
    pub fn propose(
        &mut self,
        id: u64,
        term: u64,
        actions: Vec<pb::StoreAction>,
    ) -> Result<(), Error> {
        if self.node.raft.state != StateRole::Leader || self.node.raft.term != term {
            return Err(Error::NotLeader);
        }
        let request = pb::InternalRaftRequest {
            id,
            action: actions,
        };
        self.node
            .propose(Vec::new(), request.encode_to_vec())
            .map_err(|_| Error::NotLeader)?;
        let index = self.node.raft.raft_log.last_index();
        self.own_entries.insert((index, term), request);
        self.proposed.insert(id);
        Ok(())
    }

    /// Proposes a change of the managers' group. Only one can be under way.
    pub fn change_members(&mut self, id: u64, change: &MemberChange) -> Result<(), Error> {
        let raft = &mut self.node.raft;
        if raft.state != StateRole::Leader {
            return Err(Error::NotLeader);
        }
        if raft.has_pending_conf() {
            return Err(Error::Busy);
        }
        let mut message = raftpb::Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.entries = vec![Entry {
            entry_type: EntryType::EntryConfChange as i32,
            data: change.encode(id),
            ..Default::default()
        }];
        raft.step(message).map_err(|_| Error::NotLeader)?;
        self.proposed.insert(id);
        Ok(())
    }

    /// Asks the leader up to which entry everything is committed. Done when that is applied here. Nothing happens without a leader.
    pub fn read(&mut self, id: u64) {
        self.node.read_index(id.to_le_bytes().to_vec());
    }

    /// What became of a message that was sent to `to`.
    pub fn report(&mut self, to: u64, is_snapshot: bool, delivered: bool) {
        if is_snapshot {
            let status = match delivered {
                true => SnapshotStatus::Finish,
                false => SnapshotStatus::Failure,
            };
            self.node.report_snapshot(to, status);
        }
        if !delivered {
            self.node.report_unreachable(to);
        }
    }

    /// Does everything that the last inputs have caused. After an error, the replica has to be opened again.
    pub fn process(&mut self, emit: &mut dyn FnMut(Event)) -> Result<(), Error> {
        while self.node.has_ready() {
            let mut ready = self.node.ready();
            send(ready.take_messages(), emit);
            if ready.must_sync() {
                let snapshot = ready.snapshot();
                let snapshot = (!snapshot.is_empty()).then(|| stored(snapshot));
                let log = self.node.mut_store();
                log.save(ready.hs(), ready.entries(), snapshot.as_ref())?;
                self.track_joins(ready.entries())?;
                if let Some(snapshot) = snapshot {
                    self.shared.restore(&snapshot)?;
                    self.last_snapshot = snapshot.last.index;
                }
            }
            send(ready.take_persisted_messages(), emit);
            for read in ready.take_read_states() {
                if let Ok(id) = read.request_ctx.try_into() {
                    self.reads.push((read.index, u64::from_le_bytes(id)));
                }
            }
            self.apply(ready.take_committed_entries(), emit)?;
            let mut light = self.node.advance(ready);
            send(light.take_messages(), emit);
            self.apply(light.take_committed_entries(), emit)?;
            self.node.advance_apply();
        }
        let applied = self.shared.lock().last.index;
        self.joining.retain(|index, _| *index > applied);
        self.reads.retain(|(index, id)| {
            let done = *index <= applied;
            if done {
                emit(Event::Done(*id, Ok(())));
            }
            !done
        });
        self.follow_role(emit);
        self.request_snapshot(emit);
        Ok(())
    }

    /// Updates `joining` with entries that replace the end of the log.
    fn track_joins(&mut self, entries: &[Entry]) -> Result<(), Error> {
        if let Some(first) = entries.first() {
            self.joining.retain(|index, _| *index < first.index);
        }
        for entry in entries {
            if entry.entry_type() == EntryType::EntryConfChange
                && let (_, MemberChange::Add(member)) = MemberChange::decode(&entry.data)?
            {
                self.joining.insert(entry.index, member);
            }
        }
        Ok(())
    }

    fn apply(&mut self, entries: Vec<Entry>, emit: &mut dyn FnMut(Event)) -> Result<(), Error> {
        for entry in entries {
            let Entry { index, term, .. } = entry;
            let (id, change) = match self.own_entries.remove(&(index, term)) {
                Some(request) => {
                    self.shared
                        .apply_actions(Position { index, term }, request.action);
                    (request.id, None)
                }
                None => self.shared.apply(&entry)?,
            };
            if let Some(MemberChange::Remove(raft_id)) = &change {
                self.contacts.remove(raft_id);
            }
            if let Some(change) = change.and_then(|change| change.for_core()) {
                let applied = self.node.apply_conf_change(&change);
                applied.map_err(|error| Error::Storage(error.to_string()))?;
                // With a group from long ago, this manager could elect itself after a restart.
                let state = self.node.raft.hard_state();
                self.node.mut_store().save(Some(&state), &[], None)?;
            }
            if self.proposed.remove(&id) {
                emit(Event::Done(id, Ok(())));
            }
        }
        Ok(())
    }

    /// Notices that this manager was elected, or that it no longer leads: then the fate of its proposals is unknown.
    fn follow_role(&mut self, emit: &mut dyn FnMut(Event)) {
        if self.node.raft.state == StateRole::Leader {
            let last = self.node.raft.raft_log.last_index();
            self.elected_at.get_or_insert(last);
        } else {
            self.elected_at = None;
            self.own_entries.clear();
            for id in std::mem::take(&mut self.proposed) {
                emit(Event::Done(id, Err(Error::NotLeader)));
            }
        }
    }

    /// Asks for a snapshot when there are enough new entries.
    fn request_snapshot(&mut self, emit: &mut dyn FnMut(Event)) {
        let applied = self.shared.lock().clone();
        let interval = limits(&applied.state).snapshot_interval;
        if applied.last.index >= self.last_snapshot.saturating_add(interval) {
            self.last_snapshot = applied.last.index;
            let disk = self.disk.clone();
            emit(Event::Snapshot(Box::new(NewSnapshot { disk, applied })));
        }
    }

    /// Replaces old entries by a snapshot.
    pub fn compact(&mut self, snapshot: Written) -> Result<(), Error> {
        let limits = limits(&self.shared.lock().state);
        let log = self.node.mut_store();
        log.compact(snapshot, limits.keep_entries, limits.keep_snapshots)
    }

    pub fn status(&self) -> Status {
        let applied = self.shared.lock();
        let raft = &self.node.raft;
        let mut members = self.contacts.clone();
        // A leader must not confirm a join before it is committed.
        if raft.state != StateRole::Leader {
            members.extend(self.joining.values().map(|m| (m.raft_id, m.clone())));
        }
        members.extend(applied.members.clone());
        let mut removed = applied.removed.clone();
        if self.removed {
            removed.insert(raft.id);
        }
        let leads = self
            .elected_at
            .is_some_and(|last| applied.last.index >= last);
        let problem = if self.lost_log {
            Some(
                "this manager's log lacks entries that it had confirmed, as after the loss of its disk: demote this node and remove it on another manager, then let it leave with --force and join again",
            )
        } else if applied.lossy {
            Some(
                "the swarm's objects have fields that this version does not know: this manager follows, but does not lead, so that nothing is lost",
            )
        } else {
            None
        };
        Status {
            raft_id: raft.id,
            term: raft.term,
            leader: raft.leader_id,
            leads,
            members,
            removed,
            is_external: false,
            problem: problem.map(str::to_owned),
        }
    }
}

fn send(messages: Vec<raftpb::Message>, emit: &mut dyn FnMut(Event)) {
    for message in messages {
        emit(Event::Send(Message::new(message)));
    }
}

fn stored(snapshot: &raftpb::Snapshot) -> Stored {
    let metadata = snapshot.metadata.clone().unwrap_or_default();
    Stored {
        last: Position {
            index: metadata.index,
            term: metadata.term,
        },
        lossy: false,
        data: snapshot.data.to_vec(),
    }
}

/// Docker 20.10 sends snapshots that were made before their receiver joined. The core would refuse those; the change that adds
/// the receiver follows in the log.
fn add_voter(message: &mut raftpb::Message, me: u64) {
    let snapshot = message.snapshot.get_or_insert_with(Default::default);
    let metadata = snapshot.metadata.get_or_insert_with(Default::default);
    let state = metadata.conf_state.get_or_insert_with(Default::default);
    if !state.voters.contains(&me) {
        state.voters.push(me);
    }
}
