//! The file's tables, and the form of their rows.

use redb::TableDefinition;

use crate::error::Error;

/// Index to term, kind and encrypted data.
pub const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
/// Index of the last entry that it contains, and a number: 0 leads to its term, whether it is lossy, and the number of its parts; the
/// others to the encrypted parts. A snapshot without number 0 is incomplete.
pub const SNAPSHOTS: TableDefinition<(u64, u32), &[u8]> = TableDefinition::new("snapshots");
/// Numbers.
pub const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");

/// Keys of `META`.
pub const RAFT_ID: &str = "raft-id";
pub const HARD_STATE: &str = "hard-state";
/// Index and term of the last entry that was deleted from the front of the log.
pub const PURGED: &str = "purged";
/// An encrypted value that shows whether a key is the right one.
pub const CHECK: &str = "check";

pub fn closed() -> Error {
    Error::Storage("the store is closed".into())
}

pub fn storage(error: disk::Error) -> Error {
    Error::Storage(error.to_string())
}

pub fn to_bytes(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|n| n.to_le_bytes()).collect()
}

pub fn from_bytes<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    let (numbers, rest) = bytes.as_chunks::<8>();
    let numbers: Vec<_> = numbers.iter().map(|n| u64::from_le_bytes(*n)).collect();
    numbers.try_into().ok().filter(|_| rest.is_empty())
}

/// Term (8 bytes), a byte, and the rest: the form of both entries and the heads of snapshots.
pub fn join(term: u64, byte: u8, rest: &[u8]) -> Vec<u8> {
    [&term.to_le_bytes(), [byte].as_slice(), rest].concat()
}

pub fn parts(index: u64, bytes: &[u8]) -> Result<(u64, u8, &[u8]), Error> {
    let parts = || {
        let (term, rest) = bytes.split_first_chunk()?;
        let (byte, sealed) = rest.split_first()?;
        Some((u64::from_le_bytes(*term), *byte, sealed))
    };
    parts().ok_or_else(|| damaged(index))
}

pub fn damaged(index: u64) -> Error {
    Error::Storage(format!("entry {index} of the log is damaged"))
}
