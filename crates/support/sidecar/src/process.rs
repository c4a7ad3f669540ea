//! Starts this program again, and tells whether a process runs the same version of it.

use std::ffi::OsString;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use tokio::process::Command;
use tokio::runtime::Runtime;

const MAX_WORKERS: usize = 4;

/// A runtime for a process that serves many clients.
pub fn runtime() -> io::Result<Runtime> {
    let workers = std::thread::available_parallelism().map_or(1, |n| n.get().min(MAX_WORKERS));
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers)
        .enable_all()
        .build()
}

/// Device and inode number, which identify a file.
pub type FileId = (u64, u64);

pub fn file_id(path: impl AsRef<Path>) -> io::Result<FileId> {
    path.as_ref().metadata().map(|m| (m.dev(), m.ino()))
}

/// Identifies the executable of this process. It changes with an upgrade.
pub fn program() -> io::Result<FileId> {
    file_id("/proc/self/exe")
}

/// Returns a command that starts this program again, as a process that survives us.
pub fn command(arguments: &[OsString]) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("pontoon").args(arguments).current_dir("/");
    // Signals from our terminal must not reach it.
    command.process_group(0);
    block_hangup(&mut command);
    command
}

/// Keeps SIGHUP from ending the process: `systemctl kill -s HUP` sends it to all of a unit, not only
/// to the daemon.
fn block_hangup(command: &mut Command) {
    // SAFETY: between fork and exec, these calls only change a set on the stack and the signal mask.
    unsafe {
        command.pre_exec(|| {
            let mut set = std::mem::zeroed();
            libc::sigemptyset(&raw mut set);
            libc::sigaddset(&raw mut set, libc::SIGHUP);
            libc::sigprocmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut());
            Ok(())
        });
    }
}
