//! Runs the program buildah, which keeps images and layers in a store of its own, the build cache.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::BytesMut;
use engine::toolkit::Doing;
use engine::{StdStream, find_program};
use engine_types::{Error, Result};
use subprocess::Call;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, ChildStderr, ChildStdout, Command};

use crate::cache::Cache;
use crate::isolated::isolated;

/// Longest output that is kept of a command that is not shown to the user.
const OUTPUT_LIMIT: usize = 1 << 20;
/// The deadline of a short command. Even such a command may wait for the store's lock while
/// another build writes a large layer. The lock ends with a killed command.
const DEADLINE: Duration = Duration::from_secs(60 * 60);
const PIECE: usize = 16 << 10;

pub(super) struct Buildah {
    program: PathBuf,
    cache: Cache,
}

impl Buildah {
    pub fn find(cache: &Cache) -> Result<Self> {
        let program = find_program("buildah").ok_or_else(|| {
            Error::unavailable(
                "docker build needs the program buildah on the engine's host: install the package buildah",
            )
        })?;
        Ok(Self {
            program,
            cache: cache.clone(),
        })
    }

    /// Runs a short command and returns its output. `tmp` is for its temporary files.
    pub async fn run(&self, tmp: &Path, arguments: &[&str]) -> Result<String> {
        let what = format!("buildah {}", arguments[0]);
        let call = Call::new(self.command(tmp, arguments)?, DEADLINE);
        let output = call.output().await.doing(&what)?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).trim()).doing(what);
        }
        Ok(String::from_utf8_lossy_owned(output.stdout))
    }

    /// Runs `pull` or `push`. There is no deadline: an image may have any size, and the client can
    /// cancel the build.
    pub async fn copy_image(&self, tmp: &Path, arguments: &[&str]) -> Result<()> {
        let mut running = self.start(tmp, arguments)?;
        let mut output = Vec::new();
        while let Some((_, piece)) = running.read().await? {
            let room = OUTPUT_LIMIT.saturating_sub(output.len());
            output.extend_from_slice(&piece[..piece.len().min(room)]);
        }
        let output = String::from_utf8_lossy(&output).trim().to_owned();
        if !running.succeeded().await? {
            return Err(Error::system(format!("buildah {}: {output}", arguments[0])));
        }
        Ok(())
    }

    /// Returns a folder with a `netavark` that always fails. buildah 1.39 does nothing unless it
    /// finds one, although it does not run it for steps in the engine's networks.
    fn helpers(&self) -> Result<PathBuf> {
        let what = "prepare buildah's helper programs";
        let dir = self.cache.state.join("helpers");
        let mut folders = std::fs::DirBuilder::new();
        folders
            .recursive(true)
            .mode(0o700)
            .create(&dir)
            .doing(what)?;
        match symlink("/bin/false", dir.join("netavark")) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error).doing(what),
            _ => Ok(dir),
        }
    }

    fn command(&self, tmp: &Path, arguments: &[impl AsRef<OsStr>]) -> Result<Command> {
        let mut command = isolated(&self.program);
        command
            .arg("--root")
            .arg(&self.cache.store)
            .arg("--runroot")
            .arg(&self.cache.state)
            .args(["--storage-driver", "overlay"])
            .args(arguments)
            // Settings of the host's own buildah and podman do not matter here.
            .env("CONTAINERS_CONF", "/dev/null")
            .env("CONTAINERS_HELPER_BINARY_DIR", self.helpers()?)
            .env("BUILDAH_LAYERS", "true")
            .env("HOME", tmp)
            .env("TMPDIR", tmp)
            // A file with logins that does not exist would be an error.
            .env_remove("DOCKER_CONFIG")
            .env_remove("REGISTRY_AUTH_FILE");
        Ok(command)
    }

    /// Starts a command, which runs until it ends or the result is dropped.
    pub fn start(&self, tmp: &Path, arguments: &[impl AsRef<OsStr>]) -> Result<Running> {
        let mut child = self.command(tmp, arguments)?.spawn().doing("run buildah")?;
        let streams = child.stdout.take().zip(child.stderr.take());
        let (stdout, stderr) = streams.ok_or_else(|| Error::system("buildah has no output"))?;
        Ok(Running {
            child,
            stdout,
            stderr,
            stdout_open: true,
            stderr_open: true,
        })
    }
}

/// A command that runs. Its output must be read to the end.
pub(super) struct Running {
    child: Child,
    stdout: ChildStdout,
    stderr: ChildStderr,
    stdout_open: bool,
    stderr_open: bool,
}

impl Running {
    /// The next piece of output, and the stream that it was written to; `None` at the end of both.
    pub async fn read(&mut self) -> Result<Option<(StdStream, BytesMut)>> {
        let what = "read buildah's output";
        loop {
            let mut out = BytesMut::with_capacity(PIECE);
            let mut err = BytesMut::with_capacity(PIECE);
            tokio::select! {
                length = self.stdout.read_buf(&mut out), if self.stdout_open => {
                    self.stdout_open = length.doing(what)? > 0;
                }
                length = self.stderr.read_buf(&mut err), if self.stderr_open => {
                    self.stderr_open = length.doing(what)? > 0;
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
