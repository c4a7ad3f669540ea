//! The file: a redb database with the log, the vote and the snapshots.
//!
//! The cluster object holds the CA's key, so the contents are encrypted, the directory is 0700 and the file 0600.

mod entries;
mod replace_key;
mod rows;
mod snapshots;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use disk::{Database, Format, Options};
use parking_lot::RwLock;
use raft::eraftpb::{Entry, HardState};
use redb::ReadableTable;

use self::rows::{CHECK, HARD_STATE, PURGED, SNAPSHOTS, join};
use crate::error::Error;
use crate::key::{Cipher, Key};

pub use self::rows::{LOG, META, RAFT_ID, closed, from_bytes, storage, to_bytes};

pub const FILE: &str = "store.redb";

pub const OPTIONS: Options = Options {
    format: Format::FIRST,
    cache: 8 << 20,
    synced: true,
};

/// An entry's index and term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub index: u64,
    pub term: u64,
}

/// A snapshot as stored: an encoded `pb::Snapshot`.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    pub last: Position,
    /// Whether fields that this version does not know were lost when it was made.
    pub lossy: bool,
    pub data: Vec<u8>,
}

/// A snapshot whose parts are on disk. It counts once it is written in a [`Batch`].
#[derive(Clone, Copy, Debug)]
pub struct Written {
    pub last: Position,
    lossy: bool,
    parts: u32,
}

impl Written {
    /// One that has no parts yet.
    pub fn new(last: Position, lossy: bool) -> Self {
        Self {
            last,
            lossy,
            parts: 0,
        }
    }
}

/// What one write contains. It is on disk when [`Disk::write`] returns, or not at all.
#[derive(Default)]
pub struct Batch<'a> {
    pub raft_id: Option<u64>,
    pub hard_state: Option<&'a HardState>,
    /// Replaces the stored entries from the first one's index on.
    pub entries: &'a [Entry],
    pub snapshot: Option<Written>,
    /// Deletes the entries up to this one, which a snapshot contains.
    pub purge: Option<Position>,
    /// Deletes all but the newest snapshots.
    pub keep_snapshots: Option<u64>,
}

/// Whether the closed file in `dir` is encrypted with this key.
pub fn is_key_of(dir: &Path, key: &Key) -> Result<bool, Error> {
    let check = open_file(dir)?.read(|tx| {
        let meta = tx.open_table(META)?;
        Ok(meta.get(CHECK)?.map(|value| value.value().to_vec()))
    });
    let (check, cipher) = (check.map_err(storage)?, key.cipher()?);
    Ok(check.is_some_and(|check| cipher.open(0, &check).is_some()))
}

/// The open file. Clones share it.
#[derive(Clone)]
pub struct Disk(Arc<RwLock<Option<Open>>>);

struct Open {
    database: Database,
    cipher: Cipher,
}

impl Disk {
    /// Opens the file in `dir`, or creates it.
    pub fn open(dir: &Path, key: &Key) -> Result<Self, Error> {
        disk::create_dirs(dir, 0o700)
            .and_then(|()| std::fs::set_permissions(dir, PermissionsExt::from_mode(0o700)))
            .map_err(|error| Error::Storage(format!("create {}: {error}", dir.display())))?;
        Self::on(Database::open(&dir.join(FILE), OPTIONS), key)
    }

    pub fn on(database: Result<Database, disk::Error>, key: &Key) -> Result<Self, Error> {
        let database = database.map_err(storage)?;
        let cipher = key.cipher()?;
        let sealed = cipher.seal(0, b"")?;
        let check = database
            .write(|tx| {
                tx.open_table(LOG)?;
                tx.open_table(SNAPSHOTS)?;
                let mut meta = tx.open_table(META)?;
                let stored = meta.get(CHECK)?.map(|value| value.value().to_vec());
                if stored.is_none() {
                    meta.insert(CHECK, sealed.as_slice())?;
                }
                Ok(stored.unwrap_or(sealed))
            })
            .map_err(storage)?;
        if cipher.open(0, &check).is_none() {
            return Err(Error::Storage(
                "the managers' store is encrypted with another key than the one in this node's certificates".into(),
            ));
        }
        let open = Open { database, cipher };
        Ok(Self(Arc::new(RwLock::new(Some(open)))))
    }

    /// Closes the file. All later calls fail.
    pub fn close(&self) {
        *self.0.write() = None;
    }

    fn with<T>(&self, f: impl FnOnce(&Open) -> Result<T, Error>) -> Result<T, Error> {
        let open = self.0.read();
        f(open.as_ref().ok_or_else(closed)?)
    }

    fn numbers<const N: usize>(&self, key: &str) -> Result<Option<[u64; N]>, Error> {
        self.with(|open| {
            let value = open
                .database
                .read(|tx| {
                    let meta = tx.open_table(META)?;
                    Ok(meta.get(key)?.map(|value| value.value().to_vec()))
                })
                .map_err(storage)?;
            let damaged = || Error::Storage(format!("the store's {key} is damaged"));
            value
                .map(|bytes| from_bytes(&bytes).ok_or_else(damaged))
                .transpose()
        })
    }

    /// The raft id of this manager; `None` in a new file.
    pub fn raft_id(&self) -> Result<Option<u64>, Error> {
        Ok(self.numbers(RAFT_ID)?.map(|[id]| id))
    }

    pub fn hard_state(&self) -> Result<HardState, Error> {
        let [term, vote, commit] = self.numbers(HARD_STATE)?.unwrap_or_default();
        Ok(HardState { term, vote, commit })
    }

    pub fn purged(&self) -> Result<Position, Error> {
        let [index, term] = self.numbers(PURGED)?.unwrap_or_default();
        Ok(Position { index, term })
    }

    /// One transaction, one fsync.
    pub fn write(&self, batch: &Batch) -> Result<(), Error> {
        self.with(|open| {
            let rows = batch.entries.iter().map(|entry| {
                let kind = entry.entry_type as u8;
                let sealed = open.cipher.seal(entry.index, &entry.data)?;
                Ok((entry.index, join(entry.term, kind, &sealed)))
            });
            let rows = rows.collect::<Result<Vec<_>, Error>>()?;
            let written = open.database.write(|tx| {
                let mut meta = tx.open_table(META)?;
                let mut put =
                    |key, numbers: &[u64]| meta.insert(key, to_bytes(numbers).as_slice()).map(drop);
                if let Some(id) = batch.raft_id {
                    put(RAFT_ID, &[id])?;
                }
                if let Some(state) = batch.hard_state {
                    put(HARD_STATE, &[state.term, state.vote, state.commit])?;
                }
                let mut log = tx.open_table(LOG)?;
                if let Some(last) = batch.purge {
                    put(PURGED, &[last.index, last.term])?;
                    log.retain_in(..=last.index, |_, _| false)?;
                }
                if let Some((first, _)) = rows.first() {
                    log.retain_in(*first.., |_, _| false)?;
                }
                for (index, row) in &rows {
                    log.insert(index, row.as_slice())?;
                }
                let mut snapshots = tx.open_table(SNAPSHOTS)?;
                if let Some(Written { last, lossy, parts }) = batch.snapshot {
                    let head = join(last.term, lossy.into(), &parts.to_le_bytes());
                    snapshots.insert((last.index, 0), head.as_slice())?;
                }
                if let Some(keep) = batch.keep_snapshots {
                    let mut complete = Vec::new();
                    for row in snapshots.iter()? {
                        let (index, number) = row?.0.value();
                        complete.extend((number == 0).then_some(index));
                    }
                    let keep = usize::try_from(keep.max(1)).unwrap_or(usize::MAX);
                    let oldest = complete.into_iter().rev().take(keep).min();
                    snapshots.retain_in(..(oldest.unwrap_or(0), 0), |_, _| false)?;
                }
                Ok(())
            });
            written.map_err(storage)
        })
    }
}

pub fn open_file(dir: &Path) -> Result<Database, Error> {
    Database::open(&dir.join(FILE), OPTIONS).map_err(storage)
}
