//! The files of a log, under Docker's names.
//!
//! ```text
//! ID-json.log        the file that the monitor writes to
//! ID-json.log.1      the one before it
//! ID-json.log.2.gz   an older one, which the daemon has compressed
//! log-number.7       says that the first one is the log's file number 7, and so the others 6 and 5
//! ```
//!
//! A rotation changes every name, but no file's number. Whoever lists or renames the files holds a lock on their directory.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

const NUMBER: &str = "log-number.";
/// The next file, while it has yet to get its name.
const NEXT: &str = "log-next.tmp";

/// How much of a log is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Size in bytes at which a new file begins.
    pub max_size: u64,
    /// Number of files, with the one that is being written.
    pub max_files: u64,
}

/// The files of a log at one moment. It is true for as long as the caller holds the lock.
pub struct Listing {
    path: PathBuf,
    /// The number of the file at `path`, if the directory has one stored.
    number: Option<u64>,
    /// The age of each file, and whether it is compressed. The file at `path` has the age 0.
    files: Vec<(u64, bool)>,
}

/// Opens the directory of a log, for its lock.
pub fn directory(log: &Path) -> io::Result<File> {
    File::open(log.with_file_name("."))
}

/// Opens a file of a log for writing.
pub fn append_to(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).append(true).create(true).mode(0o640);
    options.open(path)
}

impl Listing {
    pub fn read(path: &Path) -> io::Result<Self> {
        let own = path.file_name().unwrap_or_default().to_string_lossy();
        let mut number = None;
        let mut files = Vec::new();
        for entry in std::fs::read_dir(path.with_file_name("."))? {
            let name = entry?.file_name();
            let name = name.to_string_lossy();
            if let Some(stored) = name.strip_prefix(NUMBER) {
                number = number.max(stored.parse().ok());
            } else if name == own {
                files.push((0, false));
            } else if let Some(suffix) = name.strip_prefix(&*own)
                && let Some(suffix) = suffix.strip_prefix('.')
                && let Ok(age) = suffix.trim_end_matches(".gz").parse::<u32>()
            {
                files.push((u64::from(age), suffix.ends_with(".gz")));
            }
        }
        files.sort_unstable();
        Ok(Self {
            path: path.to_owned(),
            number,
            files,
        })
    }

    /// The number of the newest file. Numbers begin at 1.
    fn newest(&self) -> u64 {
        let oldest_age = self.files.last().map_or(0, |(age, _)| *age);
        self.number.unwrap_or(0).max(oldest_age + 1)
    }

    /// The number and the path of each file, oldest first. A file that is there in both forms comes compressed first.
    pub fn files(&self) -> impl Iterator<Item = (u64, PathBuf)> {
        let newest = self.newest();
        let files = self.files.iter().rev();
        files.map(move |&(age, is_compressed)| (newest - age, self.path_of(age, is_compressed)))
    }

    pub fn path_of(&self, age: u64, is_compressed: bool) -> PathBuf {
        let mut path = self.path.clone().into_os_string();
        if age > 0 {
            path.push(format!(".{age}"));
        }
        if is_compressed {
            path.push(".gz");
        }
        path.into()
    }

    /// Stores the number of the newest file. It is a name, so a full disk takes it, and a power cut keeps it in order with
    /// the other renames.
    pub fn set_newest(&mut self, number: u64) -> io::Result<()> {
        let path = |number: u64| self.path.with_file_name(format!("{NUMBER}{number}"));
        match self.number {
            Some(former) => rename(&path(former), &path(number))?,
            None => drop(append_to(&path(number))?),
        }
        self.number = Some(number);
        Ok(())
    }

    /// Begins a new file, and deletes the oldest ones so that `max_files` are left.
    pub fn rotate(mut self, max_files: u64) -> io::Result<File> {
        // This comes first, because it makes room on a full disk.
        for &(age, is_compressed) in &self.files {
            if age > 0 && age + 1 >= max_files {
                ignore_missing(std::fs::remove_file(self.path_of(age, is_compressed)))?;
            }
        }
        let next = self.path.with_file_name(NEXT);
        let file = append_to(&next)?;
        // After an interruption from here on, a reader gets lines twice rather than not at all.
        self.set_newest(self.newest() + 1)?;
        for &(age, is_compressed) in self.files.iter().rev() {
            if age + 1 < max_files {
                let older = self.path_of(age + 1, is_compressed);
                ignore_missing(rename(&self.path_of(age, is_compressed), &older))?;
            }
        }
        rename(&next, &self.path)?;
        Ok(file)
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the crate `disk` is too large for the monitor"
)]
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)
}

/// Users delete old files to get room.
fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
