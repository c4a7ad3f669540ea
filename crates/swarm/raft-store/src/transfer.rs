//! A manager's log on its way from one engine to the other (`pontoon migrate`).

use std::collections::BTreeMap;
use std::path::Path;

use prost::Message as _;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState};
use swarm_wire::pb;

use crate::applied::Applied;
use crate::error::Error;
use crate::key::Key;
use crate::message::MemberChange;
use crate::storage::{Batch, Disk, Stored};

/// Everything that a manager has on disk: what it has promised to the other managers, and the swarm's objects.
///
/// Invariant: the vote and all entries are kept, also those that may never be committed. The other managers count on them.
#[derive(Clone, Debug)]
pub struct LogCopy {
    pub(crate) raft_id: u64,
    pub(crate) hard_state: HardState,
    pub(crate) snapshot: Option<Stored>,
    /// From the first after the snapshot to the last.
    pub(crate) entries: Vec<Entry>,
}

impl LogCopy {
    pub(crate) fn new(
        raft_id: u64,
        mut hard_state: HardState,
        snapshot: Option<Stored>,
        mut entries: Vec<Entry>,
    ) -> Result<Self, Error> {
        let invalid = |text: &str| Err(Error::Storage(format!("the managers' log {text}")));
        let start = snapshot.as_ref().map_or_default(|s| s.last);
        if raft_id == 0 {
            return invalid("does not say which manager it belongs to");
        }
        // Entries that a snapshot from the leader has replaced are still in Docker's log. Terms never fall in a valid one.
        let mut term = start.term;
        let valid = entries.iter().take_while(|entry| {
            let valid = entry.term >= term;
            term = entry.term;
            valid
        });
        entries.truncate(valid.count());
        let mut indexes = (start.index + 1..).zip(&entries);
        if indexes.any(|(index, entry)| entry.index != index) {
            return invalid("has a gap");
        }
        // The state is written after snapshots and entries, so it may be older. Then nobody was told of them, and there was no vote.
        hard_state.commit = hard_state.commit.max(start.index);
        let last_term = entries.last().map_or(start.term, |entry| entry.term);
        if hard_state.term < last_term {
            (hard_state.term, hard_state.vote) = (last_term, 0);
        }
        if hard_state.commit > start.index + entries.len() as u64 {
            return invalid("lacks entries at its end");
        }
        Ok(Self {
            raft_id,
            hard_state,
            snapshot,
            entries,
        })
    }

    /// Reads the store of a manager that is stopped.
    pub fn from_store(dir: &Path, key: &Key) -> Result<Self, Error> {
        crate::openraft::migrate(dir, key)?;
        let disk = Disk::open(dir, key)?;
        let snapshot = disk.snapshot()?;
        let first = snapshot.as_ref().map_or(1, |s| s.last.index + 1);
        Self::new(
            disk.raft_id()?.unwrap_or_default(),
            disk.hard_state()?,
            snapshot,
            disk.entries(first, u64::MAX, u64::MAX)?,
        )
    }

    /// Creates the store from which a manager starts.
    pub fn to_store(&self, dir: &Path, key: &Key) -> Result<(), Error> {
        let disk = Disk::open(dir, key)?;
        if disk.raft_id()?.is_some() {
            let dir = dir.display();
            return Err(Error::Storage(format!("{dir}: there is a log already")));
        }
        let snapshot = self.snapshot.as_ref();
        let snapshot = snapshot.map(|snapshot| disk.write_parts(snapshot));
        let snapshot = snapshot.transpose()?;
        disk.write(&Batch {
            raft_id: Some(self.raft_id),
            hard_state: Some(&self.hard_state),
            entries: &self.entries,
            snapshot,
            purge: snapshot.map(|snapshot| snapshot.last),
            ..Batch::default()
        })
    }

    /// Fails if the objects have fields that this version does not know: it would drop them.
    pub fn check_fields(&self) -> Result<(), Error> {
        let mut lossy = self.applied()?.lossy;
        for entry in &self.entries {
            if entry.entry_type() == EntryType::EntryNormal {
                let data = entry.data.as_slice();
                let decoded = pb::InternalRaftRequest::decode(data);
                lossy |= !decoded.is_ok_and(|request| request.encoded_len() == data.len());
            }
        }
        match lossy {
            true => Err(Error::Storage(
                "the swarm's objects have fields that this version does not know, and would lose"
                    .into(),
            )),
            false => Ok(()),
        }
    }

    /// All managers of the swarm by raft id, as far as this one knows.
    pub fn members(&self) -> Result<BTreeMap<u64, pb::RaftMember>, Error> {
        let mut members = self.applied()?.members;
        for entry in &self.entries {
            if entry.entry_type() == EntryType::EntryConfChange && !entry.data.is_empty() {
                match MemberChange::decode(&entry.data)?.1 {
                    MemberChange::Add(member) | MemberChange::Update(member) => {
                        members.insert(member.raft_id, member);
                    }
                    MemberChange::Remove(raft_id) => drop(members.remove(&raft_id)),
                }
            }
        }
        Ok(members)
    }

    /// This manager as its own log names it.
    pub(crate) fn member(&self) -> Result<pb::RaftMember, String> {
        let mut members = self.members().map_err(|error| error.to_string())?;
        Ok(members.remove(&self.raft_id).unwrap_or(pb::RaftMember {
            raft_id: self.raft_id,
            ..Default::default()
        }))
    }

    pub(crate) fn snapshot_voters(&self) -> Result<ConfState, String> {
        let applied = self.applied().map_err(|error| error.to_string())?;
        Ok(applied.voters())
    }

    fn applied(&self) -> Result<Applied, Error> {
        let applied = self.snapshot.as_ref().map(Applied::from_snapshot);
        Ok(applied.transpose()?.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Position;

    fn entry(index: u64, term: u64) -> Entry {
        let request = pb::InternalRaftRequest {
            id: index,
            action: Vec::new(),
        };
        Entry {
            index,
            term,
            data: request.encode_to_vec(),
            ..Default::default()
        }
    }

    fn state(term: u64, vote: u64, commit: u64) -> HardState {
        HardState { term, vote, commit }
    }

    fn snapshot(index: u64, term: u64) -> Stored {
        let mut applied = Applied {
            last: Position { index, term },
            ..Default::default()
        };
        let member = pb::RaftMember {
            raft_id: 5,
            node_id: "n5".into(),
            addr: "192.0.2.5:2377".into(),
            status: None,
        };
        applied.members.insert(5, member);
        applied.to_snapshot().unwrap()
    }

    #[test]
    fn vote_and_all_entries_arrive_on_both_ways() {
        let dir = tempfile::tempdir().unwrap();
        let (ours, dockers) = (Key::new([1; 32]), Key::new([2; 32]));
        for (n, snapshot) in [None, Some(snapshot(3, 1))].into_iter().enumerate() {
            let first = if snapshot.is_some() { 4 } else { 1 };
            // Entry 6 is not committed.
            let entries: Vec<_> = (first..=6).map(|index| entry(index, 2)).collect();
            let log = LogCopy::new(5, state(4, 7, 5), snapshot, entries).unwrap();
            let path = |name: &str| dir.path().join(format!("{name}{n}"));
            log.to_docker(&path("docker"), &dockers).unwrap();
            let keys = [Key::new([9; 32]), dockers.clone()];
            let read = LogCopy::from_docker(&path("docker"), &keys).unwrap();
            read.to_store(&path("store"), &ours).unwrap();
            let again = LogCopy::from_store(&path("store"), &ours).unwrap();
            assert!(read.to_store(&path("store"), &ours).is_err());
            for copy in [read, again] {
                assert_eq!((copy.raft_id, &copy.hard_state), (5, &log.hard_state));
                assert_eq!(copy.entries, log.entries);
                assert_eq!(
                    copy.snapshot.as_ref().map(|s| (s.last, &s.data)),
                    log.snapshot.as_ref().map(|s| (s.last, &s.data))
                );
                copy.check_fields().unwrap();
            }
            assert!(LogCopy::from_docker(&path("docker"), std::slice::from_ref(&ours)).is_err());
        }
    }

    #[test]
    fn incomplete_log_is_refused() {
        let new = |state, entries| LogCopy::new(5, state, Some(snapshot(3, 2)), entries);
        assert!(new(state(2, 0, 9), vec![entry(4, 2)]).is_err());
        assert!(new(state(2, 0, 3), vec![entry(5, 2)]).is_err());
        // A crash after the snapshot or entry was written, and before the state was.
        let log = new(state(1, 7, 2), vec![entry(4, 3)]).unwrap();
        assert_eq!(log.hard_state, state(3, 0, 3));
        // What a snapshot of a later leader has replaced.
        let log = new(state(2, 7, 3), vec![entry(4, 1)]).unwrap();
        assert_eq!((log.hard_state, log.entries), (state(2, 7, 3), vec![]));
    }

    #[test]
    fn unknown_fields_are_noticed() {
        let mut newer = entry(1, 1);
        newer.data.extend([0xf8, 0x01, 1]);
        let log = LogCopy::new(5, state(1, 0, 1), None, vec![newer]).unwrap();
        assert!(log.check_fields().is_err());
    }
}
