//! The scope of systemd that the monitors of all containers share. There they survive `systemctl kill` of the daemon's unit.
//!
//! A `cat` that reads from the daemon keeps the scope while it has no monitor. A shutdown does not stop the scope.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};
use tokio::sync::Mutex;

use super::{cgroup, systemd};

const PATIENCE: Duration = Duration::from_secs(30);

static SCOPE: Mutex<Option<Scope>> = Mutex::const_new(None);

struct Scope {
    holder: Child,
    /// Its group in each hierarchy.
    groups: Vec<PathBuf>,
}

/// Moves a monitor into the scope, if systemd manages the host.
pub(super) async fn join(pid: i32) -> io::Result<()> {
    if !systemd::is_booted() {
        return Ok(());
    }
    for group in tokio::time::timeout(PATIENCE, groups()).await?? {
        match tokio::fs::write(group.join("cgroup.procs"), pid.to_string()).await {
            // The start has failed already, and will say why.
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
            written => written?,
        }
    }
    Ok(())
}

async fn groups() -> io::Result<Vec<PathBuf>> {
    let mut present = SCOPE.lock().await;
    if let Some(scope) = &mut *present
        && scope.holder.try_wait()?.is_none()
    {
        return Ok(scope.groups.clone());
    }
    Ok(present.insert(create().await?).groups.clone())
}

async fn create() -> io::Result<Scope> {
    let mut holder = Command::new("systemd-run")
        .args([
            "--scope",
            "--quiet",
            "--collect",
            "--description=Monitors of Pontoon's containers",
        ])
        .args([
            "-pDefaultDependencies=no",
            "-pDelegate=yes",
            "-pTasksMax=infinity",
        ])
        .args(["cat", "/proc/self/cgroup", "-"])
        .current_dir("/")
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    // `cat` writes the file at once, so one read suffices.
    let mut text = Vec::with_capacity(4096);
    if let Some(output) = &mut holder.stdout {
        output.read_buf(&mut text).await?;
    }
    let groups = Vec::from_iter(
        String::from_utf8_lossy(&text)
            .lines()
            .filter_map(cgroup::of_line),
    );
    if groups.is_empty() {
        return Err(io::Error::other("systemd-run has created no scope"));
    }
    Ok(Scope { holder, groups })
}
