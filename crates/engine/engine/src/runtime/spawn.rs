//! Starts a process by `posix_spawn`.
//!
//! The standard library needs a full `fork` to pass descriptors or a signal mask on, and its cost grows with the daemon's memory.

use std::ffi::{CString, OsString};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use engine_types::Result;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, WaitOptions};

use super::process::{ended, has_ended, pidfd};
use super::signal;
use crate::error::Doing;

/// A process that is killed and reaped when this is dropped.
pub(super) struct Child {
    handle: OwnedFd,
    pid: Pid,
}

impl Child {
    /// Starts a command with these descriptors under these numbers.
    ///
    /// SIGHUP is blocked, because `systemctl kill -s HUP` sends it to all of a unit.
    pub fn spawn(
        program: &str,
        command: &[OsString],
        environment: &[OsString],
        dir: &Path,
        descriptors: &[(BorrowedFd<'_>, RawFd)],
    ) -> Result<Self> {
        let pid = spawn(program, command, environment, dir, descriptors)
            .doing(format!("start {}", command[0].display()))?;
        let handle = pidfd(pid.as_raw_pid()).inspect_err(|_| {
            let _ = rustix::process::kill_process(pid, Signal::KILL);
            reap_later(pid);
        })?;
        Ok(Self { handle, pid })
    }

    /// Waits for the end of the process.
    pub async fn wait(self) -> Result<()> {
        ended(&self.handle).await
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        if has_ended(&self.handle) {
            let _ =
                rustix::process::waitid(WaitId::PidFd(self.handle.as_fd()), WaitIdOptions::EXITED);
        } else {
            let _ = signal::send(&self.handle, signal::KILL);
            reap_later(self.pid);
        }
    }
}

fn reap_later(pid: Pid) {
    let _ = std::thread::Builder::new()
        .spawn(move || rustix::process::waitpid(Some(pid), WaitOptions::empty()));
}

fn c_strings(texts: &[OsString]) -> io::Result<Vec<CString>> {
    texts
        .iter()
        .map(|text| Ok(CString::new(text.as_bytes())?))
        .collect()
}

fn pointers(texts: &[CString]) -> Vec<*mut libc::c_char> {
    texts
        .iter()
        .map(|text| text.as_ptr().cast_mut())
        .chain([std::ptr::null_mut()])
        .collect()
}

fn check(code: libc::c_int) -> io::Result<()> {
    match code {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// Unlike `sigfillset`, this includes glibc's own two signals, which containers would otherwise inherit as ignored.
fn all_signals() -> libc::sigset_t {
    // SAFETY: a set is plain memory with one bit for each signal.
    unsafe { std::mem::transmute([u8::MAX; size_of::<libc::sigset_t>()]) }
}

fn only(signal: libc::c_int) -> libc::sigset_t {
    // SAFETY: the set is plain memory, which the first call initializes.
    unsafe {
        let mut set = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, signal);
        set
    }
}

fn spawn(
    program: &str,
    command: &[OsString],
    environment: &[OsString],
    dir: &Path,
    descriptors: &[(BorrowedFd<'_>, RawFd)],
) -> io::Result<Pid> {
    let program = CString::new(program)?;
    let command = c_strings(command)?;
    let environment = c_strings(environment)?;
    let dir = CString::new(dir.as_os_str().as_bytes())?;
    let flags = libc::POSIX_SPAWN_SETSIGMASK | libc::POSIX_SPAWN_SETSIGDEF;
    let mut pid = 0;
    // SAFETY: both structures are initialized before their use, and do not move until they are destroyed. The strings and the
    // lists end with a zero, and outlive the calls.
    unsafe {
        let mut attributes = std::mem::zeroed();
        let mut actions = std::mem::zeroed();
        let attributes = &raw mut attributes;
        let actions = &raw mut actions;
        check(libc::posix_spawnattr_init(attributes))?;
        check(libc::posix_spawn_file_actions_init(actions))?;
        let mut start = || {
            check(libc::posix_spawnattr_setflags(
                attributes,
                flags as libc::c_short,
            ))?;
            check(libc::posix_spawnattr_setsigmask(
                attributes,
                &only(libc::SIGHUP),
            ))?;
            check(libc::posix_spawnattr_setsigdefault(
                attributes,
                &all_signals(),
            ))?;
            check(libc::posix_spawn_file_actions_addchdir_np(
                actions,
                dir.as_ptr(),
            ))?;
            // With equal numbers, this only clears `FD_CLOEXEC`.
            for (own, number) in descriptors {
                check(libc::posix_spawn_file_actions_adddup2(
                    actions,
                    own.as_raw_fd(),
                    *number,
                ))?;
            }
            check(libc::posix_spawn(
                &raw mut pid,
                program.as_ptr(),
                actions,
                attributes,
                pointers(&command).as_ptr(),
                pointers(&environment).as_ptr(),
            ))
        };
        let started = start();
        libc::posix_spawn_file_actions_destroy(actions);
        libc::posix_spawnattr_destroy(attributes);
        started?;
    }
    Pid::from_raw(pid).ok_or_else(|| io::Error::other("the process has no id"))
}
