//! Reads and writes snapshots.

use redb::ReadableTable;

use super::rows::{SNAPSHOTS, parts, storage};
use super::{Disk, Position, Stored, Written};
use crate::error::Error;

const PART: usize = 4 << 20;

impl Disk {
    /// Returns the newest snapshot.
    pub fn snapshot(&self) -> Result<Option<Stored>, Error> {
        self.with(|open| {
            let rows = open.database.read(|tx| {
                let snapshots = tx.open_table(SNAPSHOTS)?;
                for row in snapshots.iter()?.rev() {
                    let (key, head) = row?;
                    let (index, 0) = key.value() else {
                        continue;
                    };
                    let parts = snapshots.range((index, 1)..=(index, u32::MAX))?;
                    let parts = parts.map(|row| Ok(row?.1.value().to_vec()));
                    let parts: Result<Vec<_>, redb::Error> = parts.collect();
                    return Ok(Some((index, head.value().to_vec(), parts?)));
                }
                Ok(None)
            });
            let Some((index, head, sealed)) = rows.map_err(storage)? else {
                return Ok(None);
            };
            let damaged = || Error::Storage(format!("snapshot {index} of the store is damaged"));
            let (term, lossy, count) = parts(index, &head).map_err(|_| damaged())?;
            let count = count.try_into().map(u32::from_le_bytes);
            let count = count.map_err(|_| damaged())? as usize;
            let mut data = Vec::new();
            if sealed.len() < count {
                return Err(damaged());
            }
            for part in sealed.into_iter().take(count) {
                data.extend(open.cipher.open(index, &part).ok_or_else(damaged)?);
            }
            Ok(Some(Stored {
                last: Position { index, term },
                lossy: lossy != 0,
                data,
            }))
        })
    }

    /// Writes a snapshot that is complete already. The log does not wait for long, since its parts are written one by one.
    pub fn write_parts(&self, snapshot: &Stored) -> Result<Written, Error> {
        let mut written = Written::new(snapshot.last, snapshot.lossy);
        let mut parts = snapshot.data.chunks(PART);
        parts.try_for_each(|part| self.write_part(&mut written, part))?;
        Ok(written)
    }

    /// Writes the next part of a snapshot, in a transaction of its own.
    pub fn write_part(&self, written: &mut Written, part: &[u8]) -> Result<(), Error> {
        let index = written.last.index;
        self.with(|open| {
            let sealed = open.cipher.seal(index, part)?;
            let stored = open.database.write(|tx| {
                let mut snapshots = tx.open_table(SNAPSHOTS)?;
                snapshots.insert((index, written.parts + 1), sealed.as_slice())?;
                Ok(())
            });
            stored.map_err(storage)
        })?;
        written.parts += 1;
        Ok(())
    }
}
