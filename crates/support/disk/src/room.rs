//! Recognises a disk that takes no writes: it is full, out of inodes, over quota, read-only, or covered by another.

use std::fmt::Display;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, open};

use crate::root::{REPLACED, check_root};

/// Whether an error says that the disk takes no writes, so that a later attempt may succeed. It
/// reads the text, because such errors also come from other programs.
pub fn is_unwritable(error: &impl Display) -> bool {
    const REASONS: [&str; 4] = [
        "no space left on device",
        "quota exceeded",
        "read-only file system",
        REPLACED,
    ];
    let text = format!("{error:#}").to_ascii_lowercase();
    REASONS.iter().any(|reason| text.contains(reason))
}

/// Fails if `dir` cannot take a few new files with `bytes` in total. Call it before a request that
/// other hosts do not take back. A file system that cannot tell passes.
pub fn check_room(dir: &Path, bytes: u64) -> io::Result<()> {
    const FILES: u64 = 8;
    check_root(dir)?;
    let allocate = |_| {
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        let file = open(dir, flags, Mode::empty())?;
        fallocate(&file, FallocateFlags::empty(), 0, bytes.div_ceil(FILES))?;
        Ok(file)
    };
    let files: io::Result<Vec<OwnedFd>> = (0..FILES).map(allocate).collect();
    match files {
        Err(error) if is_unwritable(&error) => {
            let text = format!("cannot write to {}: {error}", dir.display());
            Err(io::Error::new(error.kind(), text))
        }
        _ => Ok(()),
    }
}
