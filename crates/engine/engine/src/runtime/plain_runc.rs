//! Shortcuts for runc itself. A wrapper of that name may add hooks or change the profile, so it gets none.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::os::fd::OwnedFd;
use std::path::Path;

use engine_types::{Error, Result};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;

use super::process::ended;
use crate::error::Doing;

const FIFO: &str = "exec.fifo";
/// Go notes a program's main package in it. A wrapper has another one, even if it imports runc's code.
const MAIN_PACKAGE: &[u8] = b"path\tgithub.com/opencontainers/runc";

pub(super) fn is_built_from_runc(program: &Path) -> io::Result<bool> {
    let mut file = BufReader::new(File::open(program)?);
    if !file.fill_buf()?.starts_with(b"\x7fELF") {
        return Ok(false);
    }
    for line in file.split(b'\n') {
        if line?.ends_with(MAIN_PACKAGE) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Does what `runc start` does for a container without hooks, whose process waits until somebody reads a fifo. Returns false if
/// this version of runc has no such fifo.
pub(super) async fn start(state_dir: &Path, process: &OwnedFd) -> Result<bool> {
    let path = state_dir.join(FIFO);
    let Ok(mut fifo) = pipe::OpenOptions::new().open_receiver(&path) else {
        return Ok(false);
    };
    let mut written = Vec::new();
    tokio::select! {
        read = fifo.read_to_end(&mut written) => drop(read.doing("read runc's fifo")?),
        result = ended(process) => {
            result?;
            // A short command may have run and ended already.
            let mut rest = File::from(fifo.into_nonblocking_fd().doing("read runc's fifo")?);
            io::copy(&mut rest, &mut written).doing("read runc's fifo")?;
        }
    }
    if written.is_empty() {
        return Err(Error::system("container process is already dead"));
    }
    // runc takes a container with the fifo for one that has not started.
    std::fs::remove_file(path).doing("remove runc's fifo")?;
    Ok(true)
}

/// Removes the fifo of a process that no longer waits for it, after a daemon has died within [`start`].
pub(super) fn finish_start(state_dir: &Path, pid: i32) -> io::Result<()> {
    let fifo = state_dir.join(FIFO);
    if !fifo.exists() {
        return Ok(());
    }
    for descriptor in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
        if std::fs::read_link(descriptor?.path()).is_ok_and(|file| file.ends_with(FIFO)) {
            return Ok(());
        }
    }
    std::fs::remove_file(fifo)
}

#[test]
fn only_the_fifo_of_a_process_that_has_let_go_of_it_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let pid = std::process::id().cast_signed();
    let held = File::create(dir.path().join(FIFO)).unwrap();
    finish_start(dir.path(), pid).unwrap();
    assert!(dir.path().join(FIFO).exists());
    drop(held);
    finish_start(dir.path(), pid).unwrap();
    assert!(!dir.path().join(FIFO).exists());
}
