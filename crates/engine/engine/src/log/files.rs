//! The files of one log, by the numbers that [`monitor::log_files`] gives them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Result, Seek as _, Write as _, copy};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use disk::Survives;
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use monitor::log_files::{Listing, append_to, directory};

use super::conmon;

/// The end of the name for the driver `json-file`, and the name for the others.
pub(super) const JSON_FILE: &str = "-json.log";
pub(super) const OTHER_FILE: &str = "output.json";

#[derive(Clone, Debug)]
pub(crate) struct LogFiles {
    /// The file that the monitor writes to.
    path: PathBuf,
}

/// One of a log's files, open for reading.
pub(crate) struct LogFile {
    pub number: u64,
    pub file: File,
    /// It was decompressed, so it does not grow and is none of the files on disk.
    pub decompressed: bool,
}

/// One of a log's files that will be read later. That keeps its lines beyond a rotation.
pub(crate) struct HeldFile {
    pub number: u64,
    pub file: File,
    is_compressed: bool,
}

/// The paths of a log's files by their numbers. No file is renamed while this exists.
#[derive(Default)]
pub(crate) struct Locked {
    _lock: Option<File>,
    paths: BTreeMap<u64, PathBuf>,
}

impl Locked {
    /// Opens the first file that has this number or a higher one.
    pub fn hold_from(&self, number: u64) -> Result<Option<HeldFile>> {
        for (&number, path) in self.paths.range(number..) {
            // A user may delete it.
            if let Some(file) = disk::found(File::open(path))? {
                return Ok(Some(HeldFile {
                    number,
                    file,
                    is_compressed: is_compressed(path),
                }));
            }
        }
        Ok(None)
    }

    /// Oldest first.
    pub fn numbers(&self) -> Vec<u64> {
        self.paths.keys().copied().collect()
    }

    /// Oldest first.
    pub fn paths(self) -> Vec<PathBuf> {
        self.paths.into_values().collect()
    }
}

fn is_compressed(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "gz")
}

impl LogFiles {
    pub fn new(path: PathBuf) -> Self {
        Self { path }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The newest file. It is conmon's until the container starts with a monitor.
    pub fn current(&self) -> PathBuf {
        let former = conmon::current(&self.path);
        if former.exists() {
            return former;
        }
        self.path.clone()
    }

    pub fn list(&self) -> Result<Locked> {
        self.list_under(File::lock_shared)
    }

    /// Fails with `WouldBlock` during a rotation.
    pub fn try_list(&self) -> Result<Locked> {
        self.list_under(|directory| Ok(directory.try_lock_shared()?))
    }

    fn list_under(&self, lock: impl Fn(&File) -> Result<()>) -> Result<Locked> {
        let list = || {
            let directory = directory(&self.path)?;
            lock(&directory)?;
            let mut paths = conmon::files(&self.path)?;
            paths.extend(Listing::read(&self.path)?.files());
            Ok(Locked {
                _lock: Some(directory),
                paths,
            })
        };
        // The container may have been removed.
        Ok(disk::found(list())?.unwrap_or_default())
    }

    /// Creates the file for a monitor to write to, if there is none.
    pub fn prepare(&self) -> Result<()> {
        if self.path.exists() {
            return Ok(());
        }
        let directory = directory(&self.path)?;
        directory.lock()?;
        if conmon::take_over(&self.path)? {
            return append_to(&self.path).map(drop);
        }
        // Readers of a file that a user has deleted wait for the next number.
        Listing::read(&self.path)?.rotate(u64::MAX).map(drop)
    }

    /// Compresses all files that are complete.
    pub fn compress_old(&self) -> Result<()> {
        let mut old = Vec::from_iter(self.list()?.paths);
        old.pop();
        old.retain(|(_, path)| !is_compressed(path));
        old.iter()
            .try_for_each(|(number, _)| self.compress(*number))
    }

    fn compress(&self, number: u64) -> Result<()> {
        let held = self.list()?.hold_from(number)?;
        let Some(mut from) = held.filter(|held| held.number == number && !held.is_compressed)
        else {
            return Ok(());
        };
        let unfinished = self.path.with_file_name("log-compressed.tmp");
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(0o640);
        let file = options.open(&unfinished)?;
        // The task of the container's last run may still be at work.
        file.try_lock()?;
        let mut write = || {
            file.set_len(0)?;
            let mut to = GzEncoder::new(&file, Compression::fast());
            copy(&mut from.file, &mut to)?;
            to.finish()?.sync_data()?;
            let locked = self.list_under(File::lock)?;
            // It may have been renamed meanwhile, or deleted for its age.
            let Some(path) = locked
                .paths
                .get(&number)
                .filter(|path| !is_compressed(path))
            else {
                return std::fs::remove_file(&unfinished);
            };
            disk::rename(
                &unfinished,
                &path.with_added_extension("gz"),
                Survives::Crash,
            )?;
            std::fs::remove_file(path)
        };
        write().inspect_err(|_| drop(std::fs::remove_file(&unfinished)))
    }

    /// Whether lines may still be written to this file.
    pub fn is_current(&self, file: &File) -> Result<bool> {
        let current = disk::found(self.current().metadata())?;
        Ok(current.map(|current| current.ino()) == Some(file.metadata()?.ino()))
    }

    /// Opens the first file that has this number or a higher one, and decompresses it.
    pub fn open_from(&self, number: u64) -> Result<Option<LogFile>> {
        let held = self.list()?.hold_from(number)?;
        held.map(|held| self.decompress(&held)).transpose()
    }

    pub fn decompress(&self, held: &HeldFile) -> Result<LogFile> {
        let mut file = held.file.try_clone()?;
        file.rewind()?;
        if held.is_compressed {
            // The log's own directory goes with its container.
            let lasting = self.path.ancestors().nth(2).ok_or(ErrorKind::NotFound)?;
            let mut plain = tempfile::tempfile_in(lasting)?;
            match copy(&mut MultiGzDecoder::new(file), &mut plain) {
                // A crash of dockerd can leave such a file. The later ones are still good.
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::UnexpectedEof | ErrorKind::InvalidInput
                    ) =>
                {
                    tracing::warn!(path = %self.path.display(), %error, "a compressed file of this log is damaged, and its rest is skipped");
                    plain.write_all(b"\n")?;
                }
                Err(error) => return Err(error),
                Ok(_) => {}
            }
            file = plain;
        }
        Ok(LogFile {
            number: held.number,
            file,
            decompressed: held.is_compressed,
        })
    }
}
