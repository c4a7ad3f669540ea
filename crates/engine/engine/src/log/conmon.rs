//! The logs that conmon has written up to release 0.6.0, and still writes for a container that has run since.
//!
//! ```text
//! container.log        the file that conmon writes to, in the CRI format
//! container.log.7      the same file (a hard link), under its number
//! container.log.6.gz   an older file
//! container.log.tmp    the next file, empty; the former daemon has linked it to container.log.8
//! ```
//!
//! To rotate, conmon renames `container.log.tmp` to `container.log`. It does so when asked, and alone at a much larger size.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Result;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use disk::Survives;
use monitor::log_files::{Limits, Listing, directory};

use crate::runtime::conmon::reopen_log;

pub(super) const NAME: &str = "container.log";

/// conmon's file, in the directory of the log at `path`.
pub(super) fn current(path: &Path) -> PathBuf {
    path.with_file_name(NAME)
}

fn inode(path: &Path) -> Option<u64> {
    Some(path.metadata().ok()?.ino())
}

/// All files that have a number. One that is there in both forms comes compressed first.
fn numbered(path: &Path) -> Result<Vec<(u64, PathBuf)>> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(path.with_file_name("."))? {
        let name = entry?.file_name();
        if let Some(suffix) = name
            .to_str()
            .and_then(|name| name.strip_prefix("container.log."))
            && let Ok(number) = suffix.trim_suffix(".gz").parse()
        {
            all.push((number, path.with_file_name(&name)));
        }
    }
    all.sort_by(|a, b| b.cmp(a));
    Ok(all)
}

/// The files that have been written to, by their numbers.
pub(super) fn files(path: &Path) -> Result<BTreeMap<u64, PathBuf>> {
    let mut files = BTreeMap::new();
    files.extend(numbered(path)?);
    let current = current(path);
    let Some(own) = inode(&current) else {
        return Ok(files);
    };
    match files.iter().rfind(|(_, file)| inode(file) == Some(own)) {
        Some((&number, _)) => files.retain(|other, _| *other <= number),
        None => {
            let last = files.last_key_value().map_or(0, |(number, _)| *number);
            files.insert(last + 1, current);
        }
    }
    Ok(files)
}

/// Links conmon's file to its number, so that it outlasts a rotation.
fn number_current(path: &Path) -> Result<BTreeMap<u64, PathBuf>> {
    if let Some((number, newest)) = files(path)?.pop_last()
        && newest == current(path)
    {
        // The former daemon's next file has a lower number.
        disk::remove_file(&newest.with_added_extension("tmp"), Survives::Crash)?;
        std::fs::hard_link(&newest, newest.with_added_extension(number.to_string()))?;
    }
    files(path)
}

/// Keeps the log of a running conmon within its limits. Returns how many bytes its file may still grow. `asked` is the
/// number of the last file that conmon was asked to leave: a second request would replace a file that has no number yet.
pub(super) fn rotate(path: &Path, limits: Limits, bundle: &Path, asked: &AtomicU64) -> Result<u64> {
    let directory = directory(path)?;
    directory.lock()?;
    let files = number_current(path)?;
    for file in files.values().rev().skip(limits.max_files as usize) {
        std::fs::remove_file(file)?;
    }
    let current = current(path);
    let room = limits.max_size.saturating_sub(current.metadata()?.len());
    let newest = files.last_key_value().map_or(0, |(number, _)| *number);
    if room == 0 && asked.load(Ordering::Relaxed) != newest {
        // If conmon could not open the next file, it would exit and end its container.
        let mut options = File::options();
        options.append(true).create(true).mode(0o600);
        options.open(current.with_added_extension("tmp"))?;
        reopen_log(bundle)?;
        asked.store(newest, Ordering::Relaxed);
    }
    Ok(room)
}

/// Gives the files the names of the log at `path`, for a monitor to go on. The caller holds the lock. The files keep their
/// numbers after each step. Returns false if there are none.
pub(super) fn take_over(path: &Path) -> Result<bool> {
    let files = number_current(path)?;
    let Some(last) = files.last_key_value().map(|(number, _)| *number) else {
        return Ok(false);
    };
    for (number, file) in numbered(path)? {
        if files.get(&number) != Some(&file) {
            std::fs::remove_file(file)?;
        }
    }
    let current = current(path);
    disk::remove_file(&current.with_added_extension("tmp"), Survives::Crash)?;
    disk::remove_file(&current, Survives::Crash)?;
    let mut listing = Listing::read(path)?;
    listing.set_newest(last + 1)?;
    for (number, file) in files {
        let is_compressed = file.extension().is_some_and(|extension| extension == "gz");
        let new = listing.path_of(last + 1 - number, is_compressed);
        disk::rename(&file, &new, Survives::Crash)?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::files::LogFiles;

    /// The number and the text of each file.
    fn contents(files: &LogFiles) -> Vec<(u64, String)> {
        let read = |number| {
            let mut file = files.open_from(number).unwrap().unwrap().file;
            std::io::Seek::rewind(&mut file).unwrap();
            (number, std::io::read_to_string(file).unwrap())
        };
        let numbers = files.list().unwrap().numbers();
        numbers.into_iter().map(read).collect()
    }

    #[test]
    fn files_keep_their_numbers_when_a_monitor_takes_over() {
        // Whether the former daemon had numbered conmon's file, or conmon had rotated alone.
        for is_numbered in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let path = |name: &str| dir.path().join(name);
            for (name, text) in [
                ("container.log.5", "five"),
                ("container.log.6", "six"),
                (NAME, "seven"),
            ] {
                std::fs::write(path(name), text).unwrap();
            }
            if is_numbered {
                std::fs::hard_link(path(NAME), path("container.log.7")).unwrap();
                std::fs::write(path("container.log.8"), "").unwrap();
                std::fs::hard_link(path("container.log.8"), path("container.log.tmp")).unwrap();
            }
            let files = LogFiles::new(path("c-json.log"));
            files.compress_old().unwrap();
            let before = contents(&files);
            assert_eq!(
                before,
                [(5, "five".into()), (6, "six".into()), (7, "seven".into())]
            );
            assert_eq!(files.current(), path(NAME));

            files.prepare().unwrap();
            let after = contents(&files);
            assert_eq!(after[..3], before);
            assert_eq!(after[3..], [(8, String::new())]);
            let mut names = Vec::from_iter(
                dir.path()
                    .read_dir()
                    .unwrap()
                    .map(|entry| entry.unwrap().file_name()),
            );
            names.sort();
            assert_eq!(
                names,
                [
                    "c-json.log",
                    "c-json.log.1",
                    "c-json.log.2.gz",
                    "c-json.log.3.gz",
                    "log-number.8"
                ]
            );
        }
    }
}
