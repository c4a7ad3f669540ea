//! The format number in each file, and what happens when it is not the one that this version writes.

use redb::{ReadableDatabase, ReadableTable, TableDefinition, TableError, WriteTransaction};

use crate::error::Problem;
use crate::table::Table;

const FORMAT: TableDefinition<(), u32> = TableDefinition::new("format");

type Migration = fn(&WriteTransaction, from: u32) -> Result<(), redb::Error>;

/// The formats of a file that this version can read.
#[derive(Clone, Copy)]
pub struct Format {
    pub oldest: u32,
    /// The one that it writes.
    pub current: u32,
    /// Rewrites tables of an older format. Runs in the transaction that stores the new number.
    ///
    /// Without it, all formats have the same tables, and a file gets the new number with its next change. Until then, the previous
    /// release can still open it.
    pub migrate: Option<Migration>,
}

impl Format {
    /// The format that files have had from the beginning. The first versions did not store its number.
    pub const FIRST: Self = Self {
        oldest: 1,
        current: 1,
        migrate: None,
    };

    pub(crate) fn check_or_migrate(self, redb: &redb::Database) -> Result<(), Problem> {
        let stored = stored(redb)?;
        let found = match stored {
            Some(format) => format,
            None if redb.begin_read()?.list_tables()?.next().is_none() => self.current,
            None => Self::FIRST.current,
        };
        if !(self.oldest..=self.current).contains(&found) {
            return Err(Problem::Format {
                found,
                oldest: self.oldest,
                current: self.current,
            });
        }
        if stored == Some(self.current) || found != self.current && self.migrate.is_none() {
            return Ok(());
        }
        let transaction = redb.begin_write()?;
        if found != self.current
            && let Some(migrate) = self.migrate
        {
            migrate(&transaction, found)?;
        }
        self.stamp(&transaction)?;
        Ok(transaction.commit()?)
    }

    /// Stores the current number, unless the file has it.
    pub(crate) fn stamp(self, transaction: &WriteTransaction) -> Result<(), redb::Error> {
        let mut table = transaction.open_table(FORMAT)?;
        if table.get(())?.map(|format| format.value()) != Some(self.current) {
            table.insert((), self.current)?;
        }
        Ok(())
    }
}

fn stored(redb: &redb::Database) -> Result<Option<u32>, Problem> {
    match redb.begin_read()?.open_table(FORMAT) {
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        table => Ok(table?.get(())?.map(|format| format.value())),
    }
}

/// Changes every value of a table of JSON: a step of a migration. Values that are not JSON stay as they are; reading them
/// fails later, with their key.
pub fn rewrite_json(
    transaction: &WriteTransaction,
    table: Table,
    change: impl Fn(&mut serde_json::Value),
) -> Result<(), redb::Error> {
    let mut rows = transaction.open_table(table.definition())?;
    let mut changed = Vec::new();
    for row in rows.iter()? {
        let (key, value) = row?;
        if let Ok(mut json) = serde_json::from_slice(value.value()) {
            change(&mut json);
            changed.push((key.value().to_owned(), json.to_string()));
        }
    }
    for (key, json) in changed {
        rows.insert(key.as_str(), json.as_bytes())?;
    }
    Ok(())
}
