//! Runs the programs of firewalls.

use std::io::{self, Write as _};
use std::process::{Command, Stdio};

/// Runs a program with this input and returns its output. `None` if it is not installed.
pub fn run(program: &str, arguments: &[&str], input: &str) -> io::Result<Option<String>> {
    let path = std::env::var("PATH").unwrap_or_default();
    let mut command = Command::new(program);
    command.args(arguments).env(
        "PATH",
        format!("{path}:/usr/sbin:/sbin").trim_start_matches(':'),
    );
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = match piped.stderr(Stdio::piped()).spawn() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        child => child?,
    };
    // If it has ended early, its status tells why.
    let _ = child
        .stdin
        .take()
        .map(|mut stdin| stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output()?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("{program}: {}", said.trim())));
    }
    Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned()))
}
