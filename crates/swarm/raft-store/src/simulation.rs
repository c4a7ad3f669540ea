//! A manager of a simulated swarm: its clock, its connections and its disk belong to the simulation.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use disk::Database;
use parking_lot::{Mutex, MutexGuard};
use swarm_wire::pb;

use crate::applied::Shared;
use crate::limits::MAX_ENTRY;
use crate::storage::{Batch, Disk, OPTIONS};
use crate::store::split;
use crate::{Error, Key, State, Status, Tx};

pub use crate::message::decode;
pub use crate::replica::{Event, Replica};

/// A disk in memory. [`Self::cut_power`] takes back what was written after the last sync.
#[derive(Clone, Debug, Default)]
struct Drive(Arc<Mutex<Blocks>>);

#[derive(Debug, Default)]
struct Blocks {
    data: Vec<u8>,
    /// How to take back each write since the last sync: the length before it, and the bytes that it has replaced.
    unsynced: Vec<(usize, usize, Vec<u8>)>,
}

impl Drive {
    fn lock(&self) -> MutexGuard<'_, Blocks> {
        self.0.lock()
    }

    /// Returns the disk as it is after a power cut. This one is empty then.
    fn cut_power(&self) -> Self {
        let mut blocks = std::mem::take(&mut *self.lock());
        for (length, offset, bytes) in std::mem::take(&mut blocks.unsynced).into_iter().rev() {
            blocks.data.resize(length, 0);
            blocks.data[offset..offset + bytes.len()].copy_from_slice(&bytes);
        }
        Self(Arc::new(Mutex::new(blocks)))
    }
}

impl Blocks {
    fn range(&self, offset: u64, length: usize) -> io::Result<std::ops::Range<usize>> {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let range = start..start.saturating_add(length);
        let found = self.data.get(range.clone());
        found
            .map(|_| range)
            .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

impl redb::StorageBackend for Drive {
    fn len(&self) -> Result<u64, redb::BackendError> {
        Ok(self.lock().data.len() as u64)
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        let blocks = self.lock();
        out.copy_from_slice(&blocks.data[blocks.range(offset, out.len())?]);
        Ok(())
    }
    fn set_len(&self, length: u64) -> Result<(), redb::BackendError> {
        let mut blocks = self.lock();
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        let before = blocks.data.len();
        let cut = length.min(before);
        let bytes = blocks.data[cut..].to_vec();
        blocks.unsynced.push((before, cut, bytes));
        blocks.data.resize(length, 0);
        Ok(())
    }
    fn sync_data(&self) -> Result<(), redb::BackendError> {
        self.lock().unsynced.clear();
        Ok(())
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        let mut blocks = self.lock();
        let range = blocks.range(offset, data.len())?;
        let (length, bytes) = (blocks.data.len(), blocks.data[range.clone()].to_vec());
        blocks.unsynced.push((length, range.start, bytes));
        blocks.data[range].copy_from_slice(data);
        Ok(())
    }
}

pub struct Manager {
    drive: Drive,
    seed: u64,
    contacts: Vec<pb::RaftMember>,
    shared: Arc<Shared>,
    replica: Replica,
}

impl Manager {
    /// Creates the first manager of a swarm. `seed` determines its election timeouts.
    pub fn first(member: pb::RaftMember, seed: u64) -> Result<Self, Error> {
        let drive = Drive::default();
        Replica::create(&open(&drive)?, member)?;
        Self::open(drive, Vec::new(), seed)
    }

    /// Creates a further manager, which another one has added to the group.
    pub fn joined(joined: pb::JoinResponse, seed: u64) -> Result<Self, Error> {
        let drive = Drive::default();
        open(&drive)?.write(&Batch {
            raft_id: Some(joined.raft_id),
            ..Batch::default()
        })?;
        Self::open(drive, joined.members, seed)
    }

    fn open(drive: Drive, contacts: Vec<pb::RaftMember>, seed: u64) -> Result<Self, Error> {
        let disk = open(&drive)?;
        let shared = Arc::new(Shared::new(disk.snapshot()?)?);
        let mut replica = Replica::open(&disk, shared.clone(), contacts.clone())?;
        replica.set_election_timeout(seed);
        let mut manager = Self {
            drive,
            seed,
            contacts,
            shared,
            replica,
        };
        // Applies what is known to be committed. It sends nothing that would have to arrive.
        manager.run(|_| {})?;
        Ok(manager)
    }

    /// Starts the manager again after a power cut.
    pub fn restart(&self) -> Result<Self, Error> {
        Self::open(self.drive.cut_power(), self.contacts.clone(), self.seed)
    }

    /// Gives the replica an input, and returns what follows.
    pub fn run(&mut self, input: impl FnOnce(&mut Replica)) -> Result<Vec<Event>, Error> {
        let mut events = Vec::new();
        input(&mut self.replica);
        self.replica.set_election_timeout(self.seed);
        let mut snapshot = None;
        self.replica.process(&mut |event| match event {
            Event::Snapshot(new) => snapshot = Some(new),
            event => events.push(event),
        })?;
        if let Some(snapshot) = snapshot {
            self.replica.compact(snapshot.write()?)?;
        }
        self.replica.set_election_timeout(self.seed);
        Ok(events)
    }

    /// Runs a transaction like [`crate::Store::update`]. Returns the log entries to propose.
    pub fn transact<T>(
        &self,
        now: SystemTime,
        f: impl FnOnce(&mut Tx) -> Result<T, Error>,
    ) -> Result<(T, Vec<Vec<pb::StoreAction>>), Error> {
        let mut tx = self.shared.lock().transaction(now);
        let value = f(&mut tx)?;
        Ok((value, split(tx.into_actions(), MAX_ENTRY)))
    }

    pub fn state(&self) -> State {
        self.shared.lock().state.clone()
    }

    pub fn status(&self) -> Status {
        self.replica.status()
    }
}

fn open(drive: &Drive) -> Result<Disk, Error> {
    Disk::on(Database::on(drive.clone(), OPTIONS), &Key::new([7; 32]))
}
