//! Starts a replica: as the first manager of a swarm, from its disk, or as the only manager that is left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft::eraftpb::{Entry, EntryType, HardState};
use raft::{Config, RawNode};
use swarm_wire::pb;

use super::Replica;
use crate::applied::Shared;
use crate::error::Error;
use crate::log::Log;
use crate::message::MemberChange;
use crate::settings::ticks;
use crate::storage::{Batch, Disk};

impl Replica {
    /// Writes the log of a group of one manager to an empty disk. It starts as SwarmKit's does: with the first member.
    pub fn create(disk: &Disk, member: pb::RaftMember) -> Result<(), Error> {
        let raft_id = member.raft_id;
        let entry = Entry {
            entry_type: EntryType::EntryConfChange as i32,
            term: 1,
            index: 1,
            data: MemberChange::Add(member).encode(0),
            ..Default::default()
        };
        disk.write(&Batch {
            raft_id: Some(raft_id),
            hard_state: Some(&HardState {
                term: 1,
                vote: 0,
                commit: 1,
            }),
            entries: &[entry],
            ..Batch::default()
        })
    }

    /// Makes this manager the only one. Everything in its log counts as committed, so that nothing is lost which it has ever
    /// confirmed.
    pub fn leave_others(disk: &Disk, shared: &Shared, addr: String) -> Result<(), Error> {
        let raft_id = disk.raft_id()?;
        let next = shared.lock().last.index + 1;
        for entry in disk.entries(next, u64::MAX, u64::MAX)? {
            shared.apply(&entry)?;
        }
        let snapshot = {
            let mut applied = shared.lock();
            let members = std::mem::take(&mut applied.members);
            for (id, mut member) in members {
                if Some(id) == raft_id {
                    member.addr.clone_from(&addr);
                    applied.members.insert(id, member);
                } else {
                    applied.removed.insert(id);
                }
            }
            applied.to_snapshot()?
        };
        disk.write(&Batch {
            snapshot: Some(disk.write_parts(&snapshot)?),
            purge: Some(snapshot.last),
            ..Batch::default()
        })
    }

    /// Continues from the disk. `shared` may be ahead of the disk's snapshot: then it is kept.
    pub fn open(
        disk: &Disk,
        shared: Arc<Shared>,
        contacts: Vec<pb::RaftMember>,
    ) -> Result<Self, Error> {
        let raft_id = disk
            .raft_id()?
            .ok_or_else(|| Error::Storage("the store contains no member id".into()))?;
        let (applied, clock) = {
            let applied = shared.lock();
            (applied.last.index, ticks(&applied.state))
        };
        let config = Config {
            id: raft_id,
            applied,
            // As in SwarmKit.
            election_tick: clock.0,
            heartbeat_tick: clock.1,
            max_size_per_msg: 64 << 10,
            max_inflight_msgs: 256,
            check_quorum: true,
            // Otherwise a follower returns from a partition with a higher term, and deposes the
            // leader. SwarmKit asks for no pre-votes, but answers them.
            pre_vote: true,
            ..Config::default()
        };
        let log = Log::new(disk.clone(), shared.clone())?;
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, log, &logger)
            .map_err(|error| Error::Storage(error.to_string()))?;
        let mut replica = Self {
            disk: disk.clone(),
            node,
            shared,
            contacts: contacts.into_iter().map(|m| (m.raft_id, m)).collect(),
            joining: BTreeMap::new(),
            proposed: BTreeSet::new(),
            own_entries: Default::default(),
            reads: Vec::new(),
            elected_at: None,
            last_snapshot: applied,
            lost_log: false,
            removed: false,
        };
        replica.track_joins(&disk.entries(applied + 1, u64::MAX, u64::MAX)?)?;
        Ok(replica)
    }
}
