//! Runs programs with a time limit and collects their output.

use std::io::Write;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

/// Output and status of a program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Output {
    /// 124 if the program was killed because of the time limit.
    pub status: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    /// Returns the standard output without trailing white space. If the program failed, the error contains its output.
    pub fn ok(&self) -> Result<String> {
        if self.status != 0 {
            bail!(
                "exit status {}: {}{}",
                self.status,
                self.stderr,
                self.stdout
            );
        }
        Ok(self.stdout.trim_end().to_string())
    }
}

/// Runs a command with `input` on standard input. The program need not read all of it.
pub(crate) fn collect(command: &mut Command, input: &[u8]) -> Result<Output> {
    let what = format!("cannot run {}", command.get_program().display());
    command.stdin(Stdio::piped());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().context(what)?;
    let stdin = child.stdin.take();
    let output = std::thread::scope(|scope| {
        scope.spawn(move || stdin.map(|mut stdin| stdin.write_all(input)));
        child.wait_with_output()
    })?;
    Ok(Output {
        status: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy_owned(output.stdout),
        stderr: String::from_utf8_lossy_owned(output.stderr),
    })
}

pub(crate) fn program(argv: &[&str]) -> Result<()> {
    let mut command = Command::new(argv[0]);
    collect(command.args(&argv[1..]), b"")?.ok().map(drop)
}

pub(crate) fn in_namespace(netns: &Path, argv: &[&str], input: &str) -> Result<()> {
    let mut command = enter(netns);
    collect(command.args(argv), input.as_bytes())?
        .ok()
        .map(drop)
}

/// Uses `nsenter`, because `ip netns exec` mounts a new `/sys` without the cgroups that containers need.
pub(crate) fn enter(netns: &Path) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", netns.display())).arg("--");
    // cargo lists seven directories there, which every program would search for each library.
    command.env_remove("LD_LIBRARY_PATH");
    command
}

/// Calls `work` on a thread in the network namespace of this file. Sockets that it opens stay there.
#[expect(clippy::disallowed_methods, reason = "the thread ends after the work")]
pub fn in_netns<T: Send>(
    netns: &Path,
    work: impl FnOnce() -> std::io::Result<T> + Send,
) -> std::io::Result<T> {
    let netns = std::fs::File::open(netns)?;
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            rustix::thread::move_into_link_name_space(netns.as_fd(), None)?;
            work()
        });
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
