//! System calls that have no safe wrapper. They rely on the monitor having one thread.

use std::fs::File;
use std::io;
use std::os::fd::FromRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

fn check(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(result)
}

/// Returns the child's pid in the parent, and `None` in the child.
pub(crate) fn fork() -> io::Result<Option<i32>> {
    // SAFETY: no other thread exists that could hold a lock.
    let pid = check(unsafe { libc::fork() })?;
    Ok((pid != 0).then_some(pid))
}

/// Keeps the inherited descriptors, such as the API's socket, from the runtime and the container.
/// `close_range` can do that only since Linux 5.11, and the tests' oldest kernel is 5.10.
pub(crate) fn hide_descriptors() -> io::Result<()> {
    for entry in std::fs::read_dir("/proc/self/fd")? {
        let name = entry?.file_name();
        let descriptor = name.to_string_lossy().parse().map_err(io::Error::other)?;
        if descriptor > libc::STDERR_FILENO {
            // SAFETY: the call only sets a flag of an open descriptor.
            check(unsafe { libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC) })?;
        }
    }
    Ok(())
}

/// Blocks all signals: the monitor ends with its process. Returns a file that is readable after a child has ended.
pub(crate) fn block_signals() -> io::Result<File> {
    // SAFETY: the set is plain memory, and nothing else owns the new descriptor.
    unsafe {
        let mut set = std::mem::zeroed();
        libc::sigfillset(&raw mut set);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const set, std::ptr::null_mut());
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, libc::SIGCHLD);
        let flags = libc::SFD_CLOEXEC | libc::SFD_NONBLOCK;
        let descriptor = check(libc::signalfd(-1, &raw const set, flags))?;
        Ok(File::from_raw_fd(descriptor))
    }
}

/// Has the command start with no signal blocked.
pub(crate) fn unblock_signals(command: &mut Command) {
    // SAFETY: between fork and exec, these calls only change a set on the stack and the signal mask.
    unsafe {
        command.pre_exec(|| {
            let mut set = std::mem::zeroed();
            libc::sigemptyset(&raw mut set);
            libc::sigprocmask(libc::SIG_SETMASK, &raw const set, std::ptr::null_mut());
            Ok(())
        });
    }
}

/// Formats seconds since 1970 as `2026-01-02T03:04:05`, in UTC.
pub(crate) fn format_seconds(seconds: i64) -> Vec<u8> {
    let mut text = [0_u8; 32];
    // SAFETY: the structure is plain memory, and `strftime` writes no more than the length that it is given.
    let length = unsafe {
        let mut parts = std::mem::zeroed();
        libc::gmtime_r(&raw const seconds, &raw mut parts);
        let start = text.as_mut_ptr().cast();
        libc::strftime(start, text.len(), c"%FT%T".as_ptr(), &raw const parts)
    };
    text[..length].to_vec()
}
