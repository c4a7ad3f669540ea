//! Looks for files with three outcomes: found, absent, or an error if that is unknown.
//!
//! `Path::exists` and `.ok()` report a failing disk, a dead file server or a lack of descriptors as absence. Use these functions
//! wherever something is created, deleted or left out because a file is missing.

use std::fs::DirEntry;
use std::io::{self, ErrorKind};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

/// Turns the errors that prove a file's absence into `None`, and keeps all others.
pub fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    use ErrorKind::{InvalidFilename, NotADirectory, NotFound};
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | InvalidFilename) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Whether there is a file, a folder or a link. Does not wait for a file server that is mounted there.
pub fn exists(path: &Path) -> io::Result<bool> {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_DONT_SYNC;
    let status = statx(CWD, path, flags, StatxFlags::empty());
    Ok(found(status.map_err(io::Error::from))?.is_some())
}

/// Lists all entries of a folder, or fails. A missing folder has none.
pub fn entries(dir: &Path) -> io::Result<Vec<DirEntry>> {
    let entries = found(std::fs::read_dir(dir))?;
    entries.into_iter().flatten().collect()
}

#[test]
fn only_a_missing_file_is_absent() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    std::fs::write(path("file"), "").unwrap();
    std::os::unix::fs::symlink("loop", path("loop")).unwrap();
    for present in ["file", "loop"] {
        assert!(exists(&path(present)).unwrap(), "{present}");
    }
    for absent in ["missing", "file/below"] {
        assert!(!exists(&path(absent)).unwrap(), "{absent}");
        assert!(entries(&path(absent)).unwrap().is_empty(), "{absent}");
    }
    exists(&path("loop/below")).unwrap_err();
    entries(&path("loop")).unwrap_err();
    assert_eq!(entries(dir.path()).unwrap().len(), 2);
}
