//! Reads the log.

use raft::eraftpb::{Entry, EntryType};
use redb::ReadableTable;

use super::rows::{LOG, damaged, parts, storage};
use super::{Disk, Position};
use crate::error::Error;
use crate::key::Cipher;

impl Disk {
    /// Returns the last entry of the log, if it has any.
    pub fn last_entry(&self) -> Result<Option<Position>, Error> {
        self.with(|open| {
            let last = open.database.read(|tx| {
                let log = tx.open_table(LOG)?;
                let last = log.last()?;
                Ok(last.map(|(index, value)| (index.value(), value.value().to_vec())))
            });
            last.map_err(storage)?
                .map(|(index, value)| {
                    let (term, _, _) = parts(index, &value)?;
                    Ok(Position { index, term })
                })
                .transpose()
        })
    }

    pub fn term(&self, index: u64) -> Result<Option<u64>, Error> {
        self.with(|open| {
            let value = open
                .database
                .read(|tx| {
                    let log = tx.open_table(LOG)?;
                    Ok(log.get(index)?.map(|value| value.value().to_vec()))
                })
                .map_err(storage)?;
            value.map(|value| Ok(parts(index, &value)?.0)).transpose()
        })
    }

    /// Returns the entries from `low` to before `high`, at least one, and no more than fit into `max_size` bytes.
    pub fn entries(&self, low: u64, high: u64, max_size: u64) -> Result<Vec<Entry>, Error> {
        self.with(|open| {
            let rows = open.database.read(|tx| {
                let log = tx.open_table(LOG)?;
                let (mut rows, mut size) = (Vec::new(), 0);
                for row in log.range(low..high)? {
                    let (index, value) = row?;
                    size += value.value().len() as u64;
                    if size > max_size && !rows.is_empty() {
                        break;
                    }
                    rows.push((index.value(), value.value().to_vec()));
                }
                Ok(rows)
            });
            rows.map_err(storage)?
                .iter()
                .map(|(index, value)| decode(&open.cipher, *index, value))
                .collect()
        })
    }
}

fn decode(cipher: &Cipher, index: u64, bytes: &[u8]) -> Result<Entry, Error> {
    let (term, kind, sealed) = parts(index, bytes)?;
    let entry_type = EntryType::from_i32(kind.into()).ok_or_else(|| damaged(index))?;
    Ok(Entry {
        entry_type: entry_type as i32,
        term,
        index,
        data: cipher.open(index, sealed).ok_or_else(|| damaged(index))?,
        ..Default::default()
    })
}
