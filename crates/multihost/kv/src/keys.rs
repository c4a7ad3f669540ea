//! Keys, their values, and the conditions for writing them.

use crate::{Error, Result};

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub key: String,
    pub value: Vec<u8>,
    /// Changes with every write to the key.
    pub version: u64,
    /// Identifies the lease that the key goes with.
    pub lease: Option<String>,
}

/// Condition for a write. If the key does not meet it, nothing is written, and the answer is `Error::Conflict`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    Anything,
    Absent,
    Version(u64),
}

/// Translates between the keys that callers use and those in the store, which begin with the location's prefix.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    root: String,
}

impl Keys {
    /// `start` is what all keys of this kind of store begin with.
    pub fn new(start: &str, prefix: &str) -> Self {
        let root = match prefix {
            "" => start.to_owned(),
            prefix => format!("{start}{prefix}/"),
        };
        Self { root }
    }

    pub fn stored(&self, key: &str) -> Result<String> {
        match key.split('/').any(|part| matches!(part, "" | "." | "..")) {
            true => Err(Error::Refused(format!("{key:?} is not a valid key"))),
            false => Ok(format!("{}{key}", self.root)),
        }
    }

    /// The part that all keys below a directory begin with.
    pub fn directory(&self, directory: &str) -> String {
        match directory {
            "" => self.root.clone(),
            directory => format!("{}{directory}/", self.root),
        }
    }

    pub fn given(&self, stored: &str) -> Option<String> {
        stored.strip_prefix(&self.root).map(str::to_owned)
    }
}
