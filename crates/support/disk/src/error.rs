use std::io::ErrorKind::{InvalidData, UnexpectedEof};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

/// Why a file could not be opened, read or written.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", file.display())]
pub struct Error {
    pub file: PathBuf,
    pub problem: Problem,
}

#[derive(Debug, thiserror::Error)]
pub enum Problem {
    #[error("file is in use by another process")]
    InUse,
    /// Torn by a power cut, or changed by something else.
    #[error("file is damaged ({0}): see \"A damaged database\" in the manual's daemon.md")]
    Damaged(String),
    #[error(
        "file has format {found}, but this version of Pontoon reads formats {oldest} to {current}: \
         start the version that wrote it, or {MOVE_AWAY}"
    )]
    Format {
        found: u32,
        oldest: u32,
        current: u32,
    },
    /// The layout of redb itself is too old.
    #[error(
        "file has redb's format {0}, which this version of Pontoon does not read: \
         start the version that wrote it, or {MOVE_AWAY}"
    )]
    RedbFormat(u8),
    #[error("entry \"{key}\" of table {table} is invalid: {reason}")]
    Entry {
        table: &'static str,
        key: String,
        reason: String,
    },
    #[error(transparent)]
    Other(redb::Error),
}

const MOVE_AWAY: &str = "move it away to start with an empty one";

impl Error {
    pub(crate) fn new(file: &Path, problem: Problem) -> Self {
        let file = file.to_owned();
        Self { file, problem }
    }
}

/// Turns a panic of redb on an invalid page into an error.
pub fn panic_is_damage<T>(f: impl FnOnce() -> Result<T, Problem>) -> Result<T, Problem> {
    let damaged = |_| Err(Problem::Damaged("a page is invalid".into()));
    catch_unwind(AssertUnwindSafe(f)).unwrap_or_else(damaged)
}

impl<E: Into<redb::Error>> From<E> for Problem {
    fn from(error: E) -> Self {
        match error.into() {
            redb::Error::DatabaseAlreadyOpen => Self::InUse,
            redb::Error::Corrupted(reason) => Self::Damaged(reason),
            // The header is not redb's, or names pages beyond the end.
            redb::Error::Io(error) if matches!(error.kind(), InvalidData | UnexpectedEof) => {
                Self::Damaged(error.to_string())
            }
            // redb has no code to upgrade such a file.
            redb::Error::UpgradeRequired(format) => Self::RedbFormat(format),
            other => Self::Other(other),
        }
    }
}
