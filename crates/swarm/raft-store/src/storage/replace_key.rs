//! Encrypts the file with another key.

use redb::ReadableTable;

use super::Disk;
use super::rows::{CHECK, LOG, META, SNAPSHOTS, closed, damaged, join, parts, storage};
use crate::error::Error;
use crate::key::Key;

impl Disk {
    /// Encrypts everything with another key, in one transaction.
    pub fn replace_key(&self, key: &Key) -> Result<(), Error> {
        let cipher = key.cipher()?;
        let mut open = self.0.write();
        let open = open.as_mut().ok_or_else(closed)?;
        let again = |place, sealed: &[u8]| {
            let data = open.cipher.open(place, sealed);
            cipher.seal(place, &data.ok_or_else(|| damaged(place))?)
        };
        let rows = open.database.read(|tx| {
            let (log, snapshots) = (tx.open_table(LOG)?, tx.open_table(SNAPSHOTS)?);
            let log = log.iter()?.map(|row| {
                let (index, value) = row?;
                Ok((index.value(), value.value().to_vec()))
            });
            let parts = snapshots.iter()?.map(|row| {
                let (key, value) = row?;
                Ok((key.value(), value.value().to_vec()))
            });
            let log = log.collect::<Result<Vec<_>, redb::Error>>()?;
            Ok((log, parts.collect::<Result<Vec<_>, redb::Error>>()?))
        });
        let (mut log, mut snapshots) = rows.map_err(storage)?;
        for (index, row) in &mut log {
            let (term, kind, sealed) = parts(*index, row)?;
            *row = join(term, kind, &again(*index, sealed)?);
        }
        // The head of a snapshot is not encrypted.
        snapshots.retain(|((_, number), _)| *number > 0);
        for ((index, _), part) in &mut snapshots {
            *part = again(*index, part)?;
        }
        let check = cipher.seal(0, b"")?;
        let written = open.database.write(|tx| {
            tx.open_table(META)?.insert(CHECK, check.as_slice())?;
            let (mut entries, mut parts) = (tx.open_table(LOG)?, tx.open_table(SNAPSHOTS)?);
            for (index, row) in &log {
                entries.insert(index, row.as_slice())?;
            }
            for (key, part) in &snapshots {
                parts.insert(key, part.as_slice())?;
            }
            Ok(())
        });
        written.map_err(storage)?;
        open.cipher = cipher;
        Ok(())
    }
}
