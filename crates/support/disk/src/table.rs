//! Names of tables.

use std::fmt::Display;

use redb::TableDefinition;

use crate::error::Problem;

/// A table that maps names to encoded values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Table(&'static str);

impl Table {
    pub const fn new(name: &'static str) -> Self {
        Self(name)
    }
    pub fn definition(self) -> TableDefinition<'static, &'static str, &'static [u8]> {
        TableDefinition::new(self.0)
    }
    pub(crate) fn problem(self, key: &str, reason: impl Display) -> Problem {
        Problem::Entry {
            table: self.0,
            key: key.to_owned(),
            reason: reason.to_string(),
        }
    }
}
