//! Files that the monitor writes into a container's bundle: process ids and the exit code.

use std::os::fd::OwnedFd;
use std::path::Path;

use engine_types::Time;
use monitor::file;

use super::conmon::{self, SPARE};
use super::process::{pidfd, read_pid};

/// Exit code of a container whose monitor was killed before it could write the code down: that of SIGKILL.
pub(crate) const UNKNOWN_EXIT: i64 = 137;

/// How a container ended.
pub(crate) struct End {
    pub code: i64,
    pub finished: Time,
    pub oom_killed: bool,
}

/// Reads how the container ended.
pub(crate) fn read_end(bundle: &Path) -> End {
    let finished = std::fs::metadata(bundle.join(file::EXIT))
        .and_then(|metadata| metadata.modified())
        .ok()
        .and_then(|time| jiff::Timestamp::try_from(time).ok())
        .map_or_else(Time::now, |time| Time(format!("{time:.9}")));
    End {
        code: read_exit_code(bundle).unwrap_or(UNKNOWN_EXIT),
        finished,
        oom_killed: was_oom_killed(bundle),
    }
}

pub(crate) fn read_exit_code(bundle: &Path) -> Option<i64> {
    let read = |folder: &Path| std::fs::read_to_string(folder.join(file::EXIT));
    let text = read(bundle).or_else(|_| read(&bundle.join(SPARE))).ok()?;
    text.trim().parse().ok()
}

/// Whether the kernel has killed any process of the container for its memory.
pub(crate) fn was_oom_killed(bundle: &Path) -> bool {
    bundle.join(file::OOM).exists() || bundle.join(SPARE).join(file::OOM).exists()
}

fn monitor_pid(bundle: &Path) -> Option<i32> {
    let read = |name| read_pid(&bundle.join(name));
    read(file::MONITOR_PID).or_else(|| read(conmon::PID_FILE))
}

/// A handle on the bundle's monitor, if it is still running.
pub(crate) fn monitor_of(bundle: &Path) -> Option<OwnedFd> {
    let pid = monitor_pid(bundle)?;
    let handle = pidfd(pid).ok()?;
    // The pid may have been reused before the handle was open, but not since: the command line tells.
    let command = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let bundle = bundle.to_string_lossy();
    command
        .split(|byte| *byte == 0)
        .any(|argument| argument == bundle.as_bytes())
        .then_some(handle)
}

/// Kills the bundle's monitor while it starts a process, and the runtime that does this for it.
pub(crate) fn kill_start(bundle: &Path) {
    let pid = monitor_pid(bundle).and_then(rustix::process::Pid::from_raw);
    if let (Some(_), Some(group)) = (monitor_of(bundle), pid)
        && let Err(error) =
            rustix::process::kill_process_group(group, rustix::process::Signal::KILL)
    {
        tracing::warn!(%error, "failed to kill a monitor that hangs");
    }
}
