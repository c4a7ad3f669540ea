//! Snapshots in the key-value store, which replace old entries of the log.
//!
//! The key `snapshot` says which one is complete. Its parts have keys of their own, because stores limit the size of a value. The
//! snapshot before it stays too, with all entries since: managers that are a little behind, or reading it, are not disturbed.

use std::sync::atomic::Ordering;

use kv::Expected;

use super::{Log, failed};
use crate::applied::Applied;
use crate::error::Error;
use crate::storage::{Position, Stored, from_bytes, to_bytes};

/// Consul takes 512 KiB, ZooKeeper and etcd more.
const PART: usize = 400 << 10;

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

    async fn delete(&self, key: &str) -> Result<(), Error> {
        let delete = || self.store.delete(key, Expected::Anything);
        self.request(delete).await.map_err(failed)
    }
}

/// The place of a part for its encryption. It differs from every entry's.
fn place(index: u64, part: u64) -> u64 {
    1 << 63 | index << 20 | part
}
