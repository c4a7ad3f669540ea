//! Runs the program buildah, which keeps images and layers in a store of its own, the build cache.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use engine_types::{Error, Result};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, ChildStderr, ChildStdout};

use super::isolated::isolated;
use crate::config::Config;
use crate::error::Doing;
use crate::runtime::programs::find_program;
use crate::streams::StdStream;

/// Longest output that is kept of a command that is not shown to the user.
const OUTPUT_LIMIT: usize = 1 << 20;
const PIECE: usize = 16 << 10;

#[derive(Clone)]
pub(super) struct Buildah {
    program: PathBuf,
    /// `<data-root>/build`
    pub store: PathBuf,
    /// `<exec-root>/build`: what the store needs until the next reboot.
    state: PathBuf,
}

impl Buildah {
    pub fn find(config: &Config) -> Result<Self> {
        let program = find_program("buildah").ok_or_else(|| {
            Error::unavailable(
                "docker build needs the program buildah on the engine's host: install the package buildah",
            )
        })?;
        Ok(Self {
            program,
            store: config.data_root.join("build"),
            state: config.exec_root.join("build"),
        })
    }

    /// Runs a command and returns its output. `tmp` is for its temporary files.
    pub async fn run(&self, tmp: &Path, arguments: &[&str]) -> Result<String> {
        let mut running = self.start(tmp, arguments)?;
        let mut output = Vec::new();
        while let Some((_, piece)) = running.read().await? {
            let room = OUTPUT_LIMIT.saturating_sub(output.len());
            output.extend_from_slice(&piece[..piece.len().min(room)]);
        }
        let output = String::from_utf8_lossy(&output).trim().to_owned();
        match running.succeeded().await? {
            true => Ok(output),
            false => Err(Error::system(format!("buildah {}: {output}", arguments[0]))),
        }
    }

    /// Starts a command.
    pub fn start(&self, tmp: &Path, arguments: &[impl AsRef<OsStr>]) -> Result<Running> {
        let what = "run buildah";
        let mut command = isolated(&self.program);
        command
            .arg("--root")
            .arg(&self.store)
            .arg("--runroot")
            .arg(&self.state)
            .args(["--storage-driver", "overlay"])
            .args(arguments)
            // Settings of the host's own buildah and podman do not matter here.
            .env("CONTAINERS_CONF", "/dev/null")
            .env("HOME", tmp)
            .env("TMPDIR", tmp)
            // A file with logins that does not exist would be an error.
            .env_remove("DOCKER_CONFIG")
            .env_remove("REGISTRY_AUTH_FILE");
        let mut child = command.spawn().doing(what)?;
        let streams = child.stdout.take().zip(child.stderr.take());
        let (stdout, stderr) = streams.ok_or_else(|| Error::system("buildah has no output"))?;
        Ok(Running {
            child,
            stdout,
            stderr,
            open: (true, true),
        })
    }
}

/// A command that runs. Its output must be read to the end.
pub(super) struct Running {
    child: Child,
    stdout: ChildStdout,
    stderr: ChildStderr,
    /// Whether stdout and stderr have not ended yet.
    open: (bool, bool),
}

impl Running {
    /// The next piece of output, and the stream that it was written to; `None` at the end of both.
    pub async fn read(&mut self) -> Result<Option<(StdStream, BytesMut)>> {
        let what = "read buildah's output";
        loop {
            let (mut out, mut err) = (
                BytesMut::with_capacity(PIECE),
                BytesMut::with_capacity(PIECE),
            );
            tokio::select! {
                length = self.stdout.read_buf(&mut out), if self.open.0 => {
                    self.open.0 = length.doing(what)? > 0;
                }
                length = self.stderr.read_buf(&mut err), if self.open.1 => {
                    self.open.1 = length.doing(what)? > 0;
                }
                else => return Ok(None),
            }
            if !err.is_empty() {
                return Ok(Some((StdStream::Stderr, err)));
            }
            if !out.is_empty() {
                return Ok(Some((StdStream::Stdout, out)));
            }
        }
    }

    pub async fn succeeded(mut self) -> Result<bool> {
        let status = self.child.wait().await.doing("wait for buildah")?;
        Ok(status.success())
    }
}
