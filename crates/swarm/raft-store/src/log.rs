//! What the Raft core reads: the log on disk, and snapshots made of the current objects.

use std::sync::Arc;

use raft::eraftpb::{Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::applied::Shared;
use crate::error::Error;
use crate::storage::{Batch, Disk, Position, Stored, Written};

pub struct Log {
    disk: Disk,
    applied: Arc<Shared>,
    /// The last entry that was deleted from the front.
    purged: Position,
    last: Position,
}

impl Log {
    pub fn new(disk: Disk, applied: Arc<Shared>) -> Result<Self, Error> {
        let purged = disk.purged()?;
        let last = disk.last_entry()?.unwrap_or(purged);
        Ok(Self {
            disk,
            applied,
            purged,
            last,
        })
    }

    /// Stores what the core wants on disk before its messages may leave. `snapshot` replaces the whole log.
    pub fn save(
        &mut self,
        hard_state: Option<&HardState>,
        entries: &[Entry],
        snapshot: Option<&Stored>,
    ) -> Result<(), Error> {
        let snapshot = snapshot.map(|snapshot| self.disk.write_parts(snapshot));
        let snapshot = snapshot.transpose()?;
        let purge = snapshot.map(|snapshot| snapshot.last);
        self.disk.write(&Batch {
            hard_state,
            entries,
            snapshot,
            purge,
            ..Batch::default()
        })?;
        if let Some(last) = purge {
            (self.purged, self.last) = (last, last);
        }
        if let Some(entry) = entries.last() {
            self.last = Position {
                index: entry.index,
                term: entry.term,
            };
        }
        Ok(())
    }

    /// Completes a snapshot, and deletes the entries that it contains except for the last `keep_entries`: managers that are a little
    /// behind need no snapshot then.
    pub fn compact(
        &mut self,
        snapshot: Written,
        keep_entries: u64,
        keep_snapshots: u64,
    ) -> Result<(), Error> {
        if snapshot.last.index <= self.purged.index {
            // The leader has sent a newer one meanwhile.
            return Ok(());
        }
        let index = snapshot.last.index.saturating_sub(keep_entries);
        let term = match index > self.purged.index {
            true => self.disk.term(index)?,
            false => None,
        };
        let purge = term.map(|term| Position { index, term });
        self.disk.write(&Batch {
            snapshot: Some(snapshot),
            purge,
            keep_snapshots: Some(keep_snapshots),
            ..Batch::default()
        })?;
        self.purged = purge.unwrap_or(self.purged);
        Ok(())
    }
}

fn failed(error: Error) -> raft::Error {
    StorageError::Other(error.into()).into()
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let mut hard_state = self.disk.hard_state().map_err(failed)?;
        let applied = self.applied.lock();
        // The commit index is stored with the next entry only, so it may be late.
        hard_state.commit = hard_state.commit.max(applied.last.index);
        Ok(RaftState::new(hard_state, applied.voters()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.purged.index {
            return Err(StorageError::Compacted.into());
        }
        let max_size = max_size.into().unwrap_or(u64::MAX);
        self.disk.entries(low, high, max_size).map_err(failed)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        for known in [self.last, self.purged] {
            if index == known.index {
                return Ok(known.term);
            }
        }
        if index < self.purged.index {
            return Err(StorageError::Compacted.into());
        }
        let term = self.disk.term(index).map_err(failed)?;
        term.ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.purged.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last.index)
    }

    /// The current objects, so that the snapshot knows every manager that has joined.
    fn snapshot(&self, _request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let applied = self.applied.lock().clone();
        let stored = applied.to_snapshot().map_err(failed)?;
        Ok(Snapshot {
            data: stored.data,
            metadata: Some(SnapshotMetadata {
                conf_state: Some(applied.voters()),
                index: stored.last.index,
                term: stored.last.term,
            }),
        })
    }
}
