//! The files of one log, and their rotation.
//!
//! ```text
//! container.log        the file that conmon writes to
//! container.log.7      the same file (a hard link), under a number that never changes
//! container.log.6.gz   an older file
//! container.log.tmp    the next file, empty: a hard link to container.log.8
//! ```
//!
//! To rotate, conmon opens `container.log.tmp` and renames it to `container.log`. The daemon asks for that when the file has
//! reached `max-size`, and deletes the oldest files. conmon keeps what it wrote in either case, so no line is lost, however late
//! the daemon is. While no daemon runs, conmon rotates alone, at a much larger size, and the disk still does not fill up.

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Result, copy};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

/// Below this size, conmon does not rotate without being asked.
const MIN_UNATTENDED_SIZE: u64 = 64 << 20;

/// How much of a log is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// Size in bytes at which a new file begins.
    pub max_size: u64,
    /// Number of files, with the one that is being written.
    pub max_files: usize,
    /// Compress files that are complete.
    pub compress: bool,
}

impl Limits {
    /// The size in bytes at which conmon rotates without being asked.
    pub fn unattended_size(&self) -> u64 {
        let kept = self.max_size.saturating_mul(self.max_files as u64);
        kept.max(MIN_UNATTENDED_SIZE)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct LogFiles {
    /// Path of `container.log`.
    path: PathBuf,
}

/// One of a log's files, open for reading.
pub(crate) struct LogFile {
    pub number: u64,
    pub file: File,
    /// It was decompressed, so it does not grow and is none of the files on disk.
    pub decompressed: bool,
}

/// One of a log's files that will be read later.
pub(crate) struct HeldFile {
    pub number: u64,
    pub file: File,
    is_compressed: bool,
}

impl LogFiles {
    pub fn new(path: PathBuf) -> Self {
        Self { path }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    fn with_suffix(&self, suffix: impl std::fmt::Display) -> PathBuf {
        let mut path = self.path.clone().into_os_string();
        path.push(format!(".{suffix}"));
        path.into()
    }

    fn dir(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new("/"))
    }

    /// Keeps other tasks from giving or deleting numbers, until the result is dropped.
    fn lock(&self) -> Result<File> {
        let dir = File::open(self.dir())?;
        dir.lock()?;
        Ok(dir)
    }

    /// Creates the log if there is none, and gives conmon's file a number if it has none.
    pub fn prepare(&self) -> Result<()> {
        let _lock = self.lock()?;
        self.number_current()
    }

    fn number_current(&self) -> Result<()> {
        let current = match inode(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                create(&self.path)?;
                inode(&self.path)?
            }
            other => other?,
        };
        let numbers = self.all_numbers()?;
        if numbers.iter().any(|n| self.inode_of(*n) == Some(current)) {
            return Ok(());
        }
        // The prepared next file has a lower number than this one is about to get.
        ignore(
            ErrorKind::NotFound,
            std::fs::remove_file(self.with_suffix("tmp")),
        )?;
        let number = numbers.last().map_or(1, |last| last + 1);
        // conmon may replace the file just now. The next call numbers the new one.
        let linked = std::fs::hard_link(&self.path, self.with_suffix(number));
        ignore(ErrorKind::NotFound, linked)
    }

    /// Deletes old files until `max_files` are left, which makes room, and prepares the next file.
    pub fn tidy(&self, max_files: usize) -> Result<()> {
        let _lock = self.lock()?;
        self.number_current()?;
        let numbers = self.numbers()?;
        for number in &numbers[..numbers.len().saturating_sub(max_files.max(1))] {
            for path in [self.with_suffix(number), self.compressed(*number)] {
                ignore(ErrorKind::NotFound, std::fs::remove_file(path))?;
            }
        }
        let next = self.with_suffix("tmp");
        if next.exists() {
            return Ok(());
        }
        let number = self.all_numbers()?.last().map_or(1, |last| last + 1);
        create(&self.with_suffix(number))?;
        let linked = std::fs::hard_link(self.with_suffix(number), &next);
        if linked.is_err() {
            std::fs::remove_file(self.with_suffix(number))?;
        }
        // conmon may be rotating alone, with a file of its own. The next call numbers that.
        ignore(ErrorKind::AlreadyExists, linked)
    }

    /// Fails if conmon could not open the next file. It would exit then, and end its container.
    pub fn check_next(&self) -> Result<()> {
        let next = self.with_suffix("tmp");
        OpenOptions::new().write(true).open(next).map(drop)
    }

    /// Compresses all files that are complete.
    pub fn compress_old(&self) -> Result<()> {
        let numbers = self.numbers()?;
        let old = &numbers[..numbers.len().saturating_sub(1)];
        old.iter().try_for_each(|number| self.compress(*number))
    }

    fn compressed(&self, number: u64) -> PathBuf {
        self.with_suffix(format_args!("{number}.gz"))
    }

    fn compress(&self, number: u64) -> Result<()> {
        let path = self.with_suffix(number);
        let mut from = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            other => other?,
        };
        let unfinished = self.with_suffix(format_args!("{number}.gz.tmp"));
        ignore(ErrorKind::NotFound, std::fs::remove_file(&unfinished))?;
        let mut to = GzEncoder::new(create(&unfinished)?, Compression::fast());
        let written = copy(&mut from, &mut to).and_then(|_| to.finish()?.sync_data());
        if written.is_err() {
            let _ = std::fs::remove_file(&unfinished);
            return written;
        }
        disk::rename(
            &unfinished,
            &self.compressed(number),
            disk::Survives::PowerCut,
        )?;
        // It may have been deleted for its age. Then the next call of `tidy` deletes the compressed one.
        ignore(ErrorKind::NotFound, std::fs::remove_file(&path))
    }

    /// Numbers of the files that have been written to, oldest first.
    pub fn numbers(&self) -> Result<Vec<u64>> {
        let mut numbers = self.all_numbers()?;
        let current = inode(&self.path).ok();
        if let Some(at) = numbers.iter().rposition(|n| self.inode_of(*n) == current) {
            numbers.truncate(at + 1);
        }
        Ok(numbers)
    }

    /// Paths of the files that have been written to, oldest first.
    pub fn paths(&self) -> Result<Vec<PathBuf>> {
        let current = inode(&self.path).ok();
        let mut paths = Vec::new();
        for number in self.numbers()? {
            match self.inode_of(number) {
                None => paths.push(self.compressed(number)),
                found if found == current => {}
                Some(_) => paths.push(self.with_suffix(number)),
            }
        }
        if current.is_some() {
            paths.push(self.path.clone());
        }
        Ok(paths)
    }

    /// Like [`Self::numbers`], with the next file, which is prepared but still empty.
    pub fn all_numbers(&self) -> Result<Vec<u64>> {
        let own = self.path.file_name().unwrap_or_default().to_string_lossy();
        let mut numbers = Vec::new();
        let entries = match std::fs::read_dir(self.dir()) {
            // The container was removed.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(numbers),
            other => other?,
        };
        for entry in entries {
            let name = entry?.file_name();
            let number = name
                .to_str()
                .and_then(|name| name.strip_prefix(&*own)?.strip_prefix('.'))
                .and_then(|rest| rest.trim_suffix(".gz").parse().ok());
            numbers.extend::<Option<u64>>(number);
        }
        numbers.sort_unstable();
        numbers.dedup();
        Ok(numbers)
    }

    fn inode_of(&self, number: u64) -> Option<u64> {
        inode(&self.with_suffix(number)).ok()
    }

    /// Whether conmon may still write to this file.
    pub fn is_current(&self, file: &File) -> Result<bool> {
        Ok(inode(&self.path).ok() == Some(file.metadata()?.ino()))
    }

    /// Opens a file, and decompresses it. `None` if it has been deleted.
    pub fn open(&self, number: u64) -> Result<Option<LogFile>> {
        self.hold(number)?
            .map(|held| self.decompress(held))
            .transpose()
    }

    /// Opens a file as it is, which keeps its lines beyond a rotation. `None` if it has been deleted.
    pub fn hold(&self, number: u64) -> Result<Option<HeldFile>> {
        // If it is being compressed just now, the compressed one is there before the other one is deleted.
        for (path, is_compressed) in [
            (self.with_suffix(number), false),
            (self.compressed(number), true),
        ] {
            match File::open(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                file => {
                    return Ok(Some(HeldFile {
                        number,
                        file: file?,
                        is_compressed,
                    }));
                }
            }
        }
        Ok(None)
    }

    pub fn decompress(&self, held: HeldFile) -> Result<LogFile> {
        let mut file = held.file;
        if held.is_compressed {
            // The log's own folder goes with its container.
            let mut plain = tempfile::tempfile_in(self.dir().parent().unwrap_or(self.dir()))?;
            copy(&mut GzDecoder::new(file), &mut plain)?;
            file = plain;
        }
        Ok(LogFile {
            number: held.number,
            file,
            decompressed: held.is_compressed,
        })
    }
}

/// Creates a file that others cannot read.
fn create(path: &Path) -> Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600).open(path)
}

fn inode(path: &Path) -> Result<u64> {
    Ok(std::fs::metadata(path)?.ino())
}

fn ignore(kind: ErrorKind, result: Result<()>) -> Result<()> {
    match result {
        Err(error) if error.kind() == kind => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "renames as conmon does")]
    fn readers_and_conmon_do_not_make_a_rotation_fail() {
        let dir = tempfile::tempdir().unwrap();
        let files = LogFiles::new(dir.path().join("container.log"));
        files.prepare().unwrap();
        let rotate = || {
            let next = files.with_suffix("tmp");
            File::options()
                .append(true)
                .create(true)
                .open(&next)
                .unwrap();
            ignore(ErrorKind::NotFound, std::fs::rename(next, files.path())).unwrap();
        };
        std::thread::scope(|scope| {
            scope.spawn(|| (0..3000).for_each(|_| files.prepare().unwrap()));
            scope.spawn(|| (0..3000).for_each(|_| rotate()));
            (0..3000).for_each(|_| files.tidy(1).unwrap());
        });
        files.tidy(1).unwrap();
        assert_eq!(files.numbers().unwrap().len(), 1);
    }
}
