//! The log in the key-value store: one key for each entry.
//!
//! An entry is written only if its key does not exist yet, so two managers never write the same one. Old entries are deleted from the
//! front. After a long pause, a manager could write one of those again: therefore an entry counts only if the one before it is still
//! there afterwards.

mod snapshots;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kv::Expected;
use prost011::Message as _;
use raft::eraftpb::{Entry, EntryType};
use tokio::time::sleep;

use crate::applied::Shared;
use crate::error::Error;
use crate::external::keys::Keys;

/// The layout of a swarm's directory, in its key `format`. A directory without that key has format 1.
const FORMAT: &str = "1";

/// Entries in one directory, which are read together. The largest entries have 1 MiB.
const DIRECTORY: u64 = 32;

/// How long requests are tried again: a store that elects a new leader refuses them for a moment.
const PATIENCE: Duration = Duration::from_secs(4);
const RETRY: Duration = Duration::from_millis(200);

/// The log of one swarm, and what its entries have made so far.
pub struct Log {
    store: Arc<dyn kv::Store>,
    /// Directory of the swarm in the store.
    root: String,
    pub keys: Arc<Keys>,
    pub applied: Arc<Shared>,
    /// Index of the newest snapshot that this manager has seen.
    snapshot: AtomicU64,
    is_down: AtomicBool,
}

impl Log {
    pub fn new(store: Arc<dyn kv::Store>, root: &str, keys: Arc<Keys>) -> Result<Self, Error> {
        Ok(Self {
            store,
            root: root.to_owned(),
            keys,
            applied: Arc::new(Shared::new(None)?),
            snapshot: AtomicU64::new(0),
            is_down: AtomicBool::new(false),
        })
    }

    /// Refuses a directory in another format, and stores the number where it is missing.
    pub async fn check_format(&self) -> Result<(), Error> {
        let key = format!("{}/format", self.root);
        match self.get(&key).await? {
            Some(found) if found == FORMAT.as_bytes() => Ok(()),
            Some(found) => Err(Error::Storage(format!(
                "the swarm's directory in the store has format {}, but this version of Pontoon reads \
                 format {FORMAT}: upgrade to the version that wrote it",
                found.escape_ascii()
            ))),
            None => {
                let put = || {
                    self.store
                        .put(&key, FORMAT.as_bytes(), Expected::Absent, None)
                };
                match self.request(put).await {
                    Ok(_) | Err(kv::Error::Conflict) => Ok(()),
                    Err(error) => Err(failed(error)),
                }
            }
        }
    }

    /// Index of the last entry that is applied here.
    pub fn last(&self) -> u64 {
        self.applied.lock().last.index
    }

    /// The directory of the next entry.
    pub fn next_directory(&self) -> String {
        self.directory(self.last() + 1)
    }

    fn directory(&self, index: u64) -> String {
        format!("{}/log/{:014x}", self.root, index / DIRECTORY)
    }

    fn key(&self, index: u64) -> String {
        format!("{}/{:02x}", self.directory(index), index % DIRECTORY)
    }

    /// Writes the next entry and applies it. Fails with `NotLeader` if another manager has written one meanwhile. After an error other
    /// than `Refused`, the entry may be in the log all the same.
    pub async fn append(&self, term: u64, kind: EntryType, data: Vec<u8>) -> Result<(), Error> {
        let last = self.last();
        let index = last + 1;
        let entry = Entry {
            entry_type: kind as i32,
            term,
            index,
            data,
            ..Default::default()
        };
        let sealed = self.keys.seal(index, &entry.encode_to_vec())?;
        let key = self.key(index);
        let put = || self.store.put(&key, &sealed, Expected::Absent, None);
        match self.request(put).await {
            Ok(_) => {}
            // An attempt that got no answer may have succeeded.
            Err(kv::Error::Conflict) if self.get(&key).await?.as_ref() == Some(&sealed) => {}
            Err(kv::Error::Conflict) => return Err(Error::NotLeader),
            Err(error) => return Err(failed(error)),
        }
        if last > 0 && self.get(&self.key(last)).await?.is_none() {
            return Err(Error::NotLeader);
        }
        self.applied.apply(&entry).map(drop)
    }

    /// Applies every entry that was written before this call.
    pub async fn catch_up(&self) -> Result<(), Error> {
        loop {
            let before = self.last();
            let found = match self.get(&self.key(before + 1)).await? {
                Some(_) => {
                    let directory = self.next_directory();
                    let listed = self.request(|| self.store.list(&directory)).await;
                    listed.map_err(failed)?
                }
                None => Vec::new(),
            };
            self.accept(&found).await?;
            if found.is_empty() && self.last() == before {
                return Ok(());
            }
        }
    }

    /// Applies entries that were read from the store, or a snapshot if those that are missing here were deleted.
    pub async fn accept(&self, entries: &[kv::Entry]) -> Result<(), Error> {
        let last = self.last();
        let is_complete = match last {
            0 => !entries.is_empty(),
            last => self.get(&self.key(last)).await?.is_some(),
        };
        if !is_complete {
            return self.restore().await;
        }
        for entry in entries {
            let next = self.last() + 1;
            if entry.key == self.key(next) {
                self.apply(next, &entry.value)?;
            }
        }
        Ok(())
    }

    /// Whether an entry has to be applied next.
    pub fn is_next(&self, entry: &kv::Entry) -> bool {
        entry.key == self.key(self.last() + 1)
    }

    fn apply(&self, index: u64, sealed: &[u8]) -> Result<(), Error> {
        let invalid = || {
            Error::Storage(format!(
                "entry {index} in the swarm's store is damaged, or encrypted with another key"
            ))
        };
        let opened = self.keys.open(index, sealed).ok_or_else(invalid)?;
        let entry = Entry::decode(opened.as_slice()).map_err(|_| invalid())?;
        self.applied.apply(&entry).map(drop)
    }

    /// Repeats a request while the store is unavailable, but not for long, and not if it was so before.
    async fn request<T, F>(&self, request: impl Fn() -> F) -> Result<T, kv::Error>
    where
        F: Future<Output = kv::Result<T>>,
    {
        let started = Instant::now();
        loop {
            let answer = request().await;
            let is_down = matches!(answer, Err(kv::Error::Unavailable(_)));
            let was_down = self.is_down.load(Ordering::Relaxed);
            if !is_down || was_down || started.elapsed() > PATIENCE {
                self.is_down.store(is_down, Ordering::Relaxed);
                return answer;
            }
            sleep(retry::jittered(RETRY)).await;
        }
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, Error> {
        let found = self.request(|| self.store.get(key)).await.map_err(failed)?;
        Ok(found.map(|entry| entry.value))
    }
}

pub fn failed(error: kv::Error) -> Error {
    match error {
        kv::Error::Refused(reason) => Error::Refused(reason),
        error => Error::Storage(error.to_string()),
    }
}
