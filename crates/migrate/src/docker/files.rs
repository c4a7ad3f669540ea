//! Reads files that may be missing, with errors that name them.

use std::fmt::Display;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use engine_types::{Error, Result};
use serde::de::DeserializeOwned;

pub fn failed(path: &Path, why: impl Display) -> Error {
    Error::system(format!("{}: {why}", path.display()))
}

pub fn exists(path: &Path) -> Result<bool> {
    disk::exists(path).map_err(|e| failed(path, e))
}

/// `None` if there is no such file.
pub fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    disk::found(fs::read(path)).map_err(|e| failed(path, e))
}

pub fn text(path: &Path) -> Result<Option<String>> {
    let text = read(path)?.map(String::from_utf8).transpose();
    text.map_err(|e| failed(path, e))
}

pub fn json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let value = read(path)?.map(|bytes| serde_json::from_slice(&bytes));
    value.transpose().map_err(|e| failed(path, e))
}

/// Names and paths, sorted. None if there is no such folder.
pub fn entries(dir: &Path) -> Result<Vec<(String, PathBuf)>> {
    let entries = match fs::read_dir(dir) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|e| failed(dir, e))?,
    };
    let named = |entry: fs::DirEntry| Some((entry.file_name().into_string().ok()?, entry.path()));
    let mut found = Vec::new();
    for entry in entries {
        found.extend(named(entry.map_err(|e| failed(dir, e))?));
    }
    found.sort();
    Ok(found)
}

/// Whether a process holds a lock on the file.
pub fn is_locked(path: &Path) -> bool {
    let file = fs::File::open(path);
    file.is_ok_and(|file| matches!(file.try_lock_shared(), Err(fs::TryLockError::WouldBlock)))
}
