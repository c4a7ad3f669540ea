use crate::{Error, Result};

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
