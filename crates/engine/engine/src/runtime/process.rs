//! Handles on processes (pidfds), which are safe from reused pids.

use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use engine_types::{Error, Result};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::error::Doing;
use crate::sockets;

/// Reads a pid file.
pub(crate) fn read_pid(path: &Path) -> Option<i32> {
    std::fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Opens a handle on a running process.
pub(crate) fn pidfd(pid: i32) -> Result<OwnedFd> {
    let what = || format!("open a handle on process {pid}");
    let pid = rustix::process::Pid::from_raw(pid)
        .ok_or_else(|| Error::system("there is no process 0"))?;
    rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty()).doing(what())
}

/// Whether a process has ended, which its container's record may not say yet.
pub(crate) fn has_ended(pidfd: impl AsFd) -> bool {
    let mut ready = [PollFd::new(&pidfd, PollFlags::IN)];
    poll(&mut ready, Some(&Timespec::default())).is_ok_and(|ended| ended > 0)
}

/// Waits until a process has ended. Only one caller at a time may wait with the same descriptor.
pub(crate) async fn ended(pidfd: &OwnedFd) -> Result<()> {
    let handle = sockets::register_borrowed(pidfd.as_fd()).doing("wait for a process")?;
    handle
        .readable()
        .await
        .doing("wait for a process")?
        .clear_ready();
    Ok(())
}
