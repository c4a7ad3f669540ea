//! Calls `systemctl`.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Output};
use std::time::Duration;

use crate::Call;

/// A unit may restore thousands of containers, or wait for ever. At the deadline, only `systemctl`
/// is killed: systemd goes on starting or stopping the unit.
const JOB_DEADLINE: Duration = Duration::from_secs(15 * 60);
const REQUEST_DEADLINE: Duration = Duration::from_secs(30);

/// Runs a command, and blocks until the units that it starts or stops have done so.
pub fn run(arguments: &[&str]) -> io::Result<()> {
    check(arguments, &call(arguments, JOB_DEADLINE).blocking_output()?)
}

/// Reads a unit's property. The value is empty if systemd does not know the unit.
pub fn property(unit: &str, name: &str) -> String {
    let arguments = ["show", "--value", "--property", name, unit];
    let output = call(&arguments, JOB_DEADLINE).blocking_output();
    output
        .map(|output| text(&output.stdout))
        .unwrap_or_default()
}

/// Sets a unit's property, given as `NAME=VALUE`, until the next boot.
pub async fn set_property(unit: &str, assignment: &str) -> io::Result<()> {
    let arguments = ["set-property", "--runtime", unit, assignment];
    check(
        &arguments,
        &call(&arguments, REQUEST_DEADLINE).output().await?,
    )
}

/// Whether the host is about to power off or reboot.
pub async fn is_host_stopping() -> bool {
    let output = call(&["is-system-running"], REQUEST_DEADLINE)
        .output()
        .await;
    output.is_ok_and(|output| text(&output.stdout) == "stopping")
}

fn call(arguments: &[&str], deadline: Duration) -> Call<'static> {
    let mut command = Command::new("systemctl");
    // The end of the user's terminal must not end the call.
    command.args(arguments).process_group(0);
    Call::new(command, deadline)
}

fn check(arguments: &[&str], output: &Output) -> io::Result<()> {
    if output.status.success() {
        return Ok(());
    }
    let line = arguments.join(" ");
    Err(io::Error::other(format!(
        "systemctl {line}: {}: {}",
        output.status,
        text(&output.stderr)
    )))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim().to_owned()
}
