//! Snapshots in the key-value store, which replace old entries of the log.
//!
//! The key `snapshot` says which one is complete. Its parts have keys of their own, because stores limit the size of a value. The
//! snapshot before it stays too, with all entries since: managers that are a little behind, or reading it, are not disturbed.

use std::sync::atomic::Ordering;

use kv::Expected;
use prost011::Message as _;
use raft::eraftpb::Entry;

use super::{Log, failed};
use crate::applied::Applied;
use crate::error::Error;
use crate::storage::{Position, Stored, from_bytes, to_bytes};

/// Consul takes 512 KiB, ZooKeeper and etcd more.
const PART: usize = 400 << 10;
/// More entries than one manager is behind another.
const WRITE_BACK_GAP: u64 = 1 << 16;

/// The contents of the key `snapshot`. Snapshots are numbered by the index of their last entry.
#[derive(Clone, Copy, Default)]
struct Latest {
    index: u64,
    parts: u64,
    previous: u64,
    previous_parts: u64,
}

impl Log {
    /// Index of the newest snapshot, as far as this manager knows.
    pub fn last_snapshot(&self) -> u64 {
        self.snapshot.load(Ordering::Relaxed)
    }

    async fn latest(&self) -> Result<(Latest, Expected), Error> {
        let key = self.latest_key();
        let Some(entry) = self
            .request(|| self.store.get(&key))
            .await
            .map_err(failed)?
        else {
            return Ok((Latest::default(), Expected::Absent));
        };
        let damaged = || Error::Storage("the snapshot in the swarm's store is damaged".into());
        let [index, parts, previous, previous_parts] =
            from_bytes(&entry.value).ok_or_else(damaged)?;
        self.snapshot.store(index, Ordering::Relaxed);
        let latest = Latest {
            index,
            parts,
            previous,
            previous_parts,
        };
        Ok((latest, Expected::Version(entry.version)))
    }

    fn latest_key(&self) -> String {
        format!("{}/snapshot", self.root)
    }

    fn part_key(&self, index: u64, part: u64) -> String {
        format!("{}/snapshots/{index:016x}/{part:06x}", self.root)
    }

    /// Replaces everything here by the snapshot in the store.
    pub(super) async fn restore(&self) -> Result<(), Error> {
        let (latest, _) = self.latest().await?;
        let last = self.last();
        if latest.index <= last {
            return Err(Error::Storage(match last {
                0 => "the external store does not contain this swarm's objects".into(),
                last => format!("the swarm's external store has lost entry {last} of its log"),
            }));
        }
        let mut data = Vec::new();
        for part in 0..latest.parts {
            let sealed = self.get(&self.part_key(latest.index, part)).await?;
            let opened = sealed.and_then(|s| self.keys.open(place(latest.index, part), &s));
            data.extend(opened.ok_or_else(|| {
                Error::Storage(format!(
                    "part {part} of snapshot {} in the swarm's external store is missing or damaged",
                    latest.index
                ))
            })?);
        }
        self.applied.restore(&Stored {
            last: Position {
                index: latest.index,
                term: 0,
            },
            lossy: false,
            data,
        })
    }

    /// Stores a snapshot of `applied` if there are enough entries since the last one, and deletes the entries before that.
    pub async fn write_snapshot(&self, applied: Applied, interval: u64) -> Result<(), Error> {
        let index = applied.last.index;
        let (old, expected) = self.latest().await?;
        if index < old.index + interval {
            return Ok(());
        }
        let parts = self.write_parts(applied, index).await?;
        // From the oldest on: see `Log`. The last entry of a snapshot stays, because it shows that the next one was not deleted.
        for entry in old.previous.max(1)..old.index {
            self.delete(&self.key(entry)).await?;
        }
        for part in 0..old.previous_parts {
            self.delete(&self.part_key(old.previous, part)).await?;
        }
        let latest = to_bytes(&[index, parts, old.index, old.parts]);
        let key = self.latest_key();
        let put = || self.store.put(&key, &latest, expected, None);
        match self.request(put).await {
            // Another manager leads now and has written one, or an attempt without an answer has succeeded.
            Ok(_) | Err(kv::Error::Conflict) => self.latest().await.map(drop),
            Err(error) => Err(failed(error)),
        }
    }

    /// Returns their number.
    async fn write_parts(&self, applied: Applied, index: u64) -> Result<u64, Error> {
        let encoded = tokio::task::spawn_blocking(move || applied.to_snapshot()).await;
        let encoded = encoded.map_err(|error| Error::Storage(error.to_string()))??;
        let mut parts = 0;
        for part in encoded.data.chunks(PART) {
            let sealed = self.keys.seal(place(index, parts), part)?;
            let key = self.part_key(index, parts);
            let put = || self.store.put(&key, &sealed, Expected::Anything, None);
            self.request(put).await.map_err(failed)?;
            parts += 1;
        }
        Ok(parts)
    }

    /// Whether the store has less than this manager: it was wiped, or restored from a backup.
    pub async fn is_ahead_of_store(&self) -> Result<bool, Error> {
        let last = self.last();
        Ok(last > 0
            && self.get(&self.key(last)).await?.is_none()
            && self.latest().await?.0.index <= last)
    }

    /// Replaces the log of such a store by a snapshot of what this manager has. Its index is beyond every manager's, so all take it.
    pub async fn write_back(&self) -> Result<(), Error> {
        let applied = self.applied.lock().clone();
        let (old, expected) = self.latest().await?;
        if old.index > applied.last.index {
            return Ok(());
        }
        let index = applied.last.index + WRITE_BACK_GAP;
        self.check_format().await?;
        let parts = self.write_parts(applied, index).await?;
        let first = self.key(index);
        let empty = Entry {
            index,
            ..Entry::default()
        };
        let sealed = self.keys.seal(index, &empty.encode_to_vec())?;
        let put = || self.store.put(&first, &sealed, Expected::Anything, None);
        self.request(put).await.map_err(failed)?;
        let (key, latest) = (self.latest_key(), to_bytes(&[index, parts, index, 0]));
        match self
            .request(|| self.store.put(&key, &latest, expected, None))
            .await
        {
            Ok(_) => {}
            // Another manager was faster, or an attempt without an answer has succeeded.
            Err(kv::Error::Conflict) if self.latest().await?.0.index == index => {}
            Err(kv::Error::Conflict) => return Ok(()),
            Err(error) => return Err(failed(error)),
        }
        // A manager that has started from the backup may still add entries, until it misses its last one.
        for (directory, kept) in [("log", first), ("snapshots", self.part_key(index, 0))] {
            let directory = format!("{}/{directory}", self.root);
            loop {
                let listed = self.request(|| self.store.list(&directory)).await;
                let mut older = listed.map_err(failed)?;
                older.retain(|entry| entry.key < kept);
                if older.is_empty() {
                    break;
                }
                for entry in older {
                    self.delete(&entry.key).await?;
                }
            }
        }
        Ok(())
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        let delete = || self.store.delete(key, Expected::Anything);
        self.request(delete).await.map_err(failed)
    }
}

/// The place of a part for its encryption. It differs from every entry's.
fn place(index: u64, part: u64) -> u64 {
    1 << 63 | index << 20 | part
}
