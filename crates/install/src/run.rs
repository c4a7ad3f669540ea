//! Runs the host's programs.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use subprocess::Call;

/// A package manager may have to wait for another one, and a daemon may restore thousands of containers.
const DEADLINE: Duration = Duration::from_secs(15 * 60);
/// The daemon's `PATH` under systemd. That of `su` or `sudo` may lack some of these folders.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/snap/bin";

pub fn call(program: &str, arguments: &[&str]) -> Call<'static> {
    let mut command = Command::new(program);
    command.args(arguments).envs([
        ("PATH", PATH),
        ("LC_ALL", "C"),
        ("DEBIAN_FRONTEND", "noninteractive"),
        // Ubuntu would restart unrelated services after an installation.
        ("NEEDRESTART_SUSPEND", "1"),
    ]);
    command.env_remove("DOCKER_HOST");
    Call::new(command, DEADLINE)
}

/// Returns the output of a program that has succeeded.
pub fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let output = call(program, arguments).blocking_output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{program} has failed: {}",
        errors.trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

pub fn is_installed(program: &str) -> bool {
    find(program).is_some()
}

/// Returns the path at which the daemon finds a program.
pub fn find(program: &str) -> Option<PathBuf> {
    let mut paths = PATH.split(':').map(|dir| Path::new(dir).join(program));
    paths.find(|path| path.exists())
}
