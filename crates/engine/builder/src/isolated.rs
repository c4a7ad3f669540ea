//! Runs a builder so that it leaves nothing behind.

use std::path::Path;
use std::process::Stdio;

use tokio::process::Command;

/// Returns a command with its own mount and PID namespaces, so that its mounts and processes end
/// with it. The command ends with the daemon, or when its `Child` is dropped.
pub(super) fn isolated(program: &Path) -> Command {
    let mut command = Command::new("setpriv");
    command
        .args(["--pdeathsig", "KILL", "unshare", "--kill-child", "--fork"])
        .args(["--pid", "--mount-proc", "--mount", "--propagation", "slave"])
        .arg(program)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command
}
