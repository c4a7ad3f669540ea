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
