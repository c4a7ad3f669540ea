//! One host of a lab.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::process::MARK;
use crate::run::{Output, collect, enter};
use crate::{busybox_tar, cgroup, cleanup, mounts, paths};

/// Time limit of programs that tests run.
const EXEC_SECONDS: &str = "60";

/// A handle to a host of a lab. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct Host {
    pub name: String,
    /// The host's address on the underlay.
    pub addr: Ipv4Addr,
    lab: String,
    other_socket: Option<PathBuf>,
    variables: Vec<(String, String)>,
}

impl Host {
    pub(crate) fn new(lab: &str, name: &str, addr: Ipv4Addr) -> Self {
        Self {
            name: name.into(),
            addr,
            lab: lab.into(),
            other_socket: None,
            variables: Vec::new(),
        }
    }

    /// Directory of its daemon's data, socket, log and pid file.
    pub fn dir(&self) -> PathBuf {
        paths::dir(&self.lab).join(&self.name)
    }

    /// Mount point of the host's network namespace.
    pub fn netns(&self) -> PathBuf {
        paths::netns(&self.lab, &self.name)
    }

    /// Returns a handle whose clients talk to `socket` instead of the host's daemon.
    #[must_use]
    pub fn with_socket(&self, socket: PathBuf) -> Self {
        Self {
            other_socket: Some(socket),
            ..self.clone()
        }
    }

    /// Returns a handle whose commands and daemons get this environment variable.
    #[must_use]
    pub fn with_variable(mut self, name: &str, value: &str) -> Self {
        self.variables.push((name.into(), value.into()));
        self
    }

    /// The socket that the host's clients talk to.
    pub fn socket(&self) -> PathBuf {
        let other = self.other_socket.clone();
        other.unwrap_or_else(|| self.daemon_socket())
    }

    pub(crate) fn daemon_socket(&self) -> PathBuf {
        self.dir().join("docker.sock")
    }

    /// If this file exists, daemons that start later see it as `/etc/resolv.conf`. For that they run in a mount namespace of their
    /// own.
    pub fn resolv_conf(&self) -> PathBuf {
        self.dir().join("resolv.conf")
    }

    /// The daemon's log.
    pub fn log(&self) -> PathBuf {
        self.dir().join("daemon.log")
    }

    /// Parent cgroup of the host's containers.
    pub fn cgroup(&self) -> String {
        format!("/{}/{}", cgroup::of_lab(&self.lab), self.name)
    }

    /// A command that runs `program` inside the host, where `docker` talks to the host's daemon. It has no time limit.
    pub fn command(&self, program: &str) -> Command {
        let mut command = enter(&self.netns());
        command
            .arg(program)
            .env("DOCKER_HOST", format!("unix://{}", self.socket().display()))
            .env("DOCKER_CONFIG", self.dir().join("cli"))
            .env(MARK, self.mark())
            .envs(self.variables.clone());
        command
    }

    pub(crate) fn mark(&self) -> String {
        format!("{}/{}", self.lab, self.name)
    }

    /// Runs a program for at most a minute.
    pub fn exec(&self, argv: &[&str]) -> Result<Output> {
        self.exec_with(argv, b"")
    }

    /// [`Self::exec`] with `input` on standard input.
    pub fn exec_with(&self, argv: &[&str], input: &[u8]) -> Result<Output> {
        let mut command = self.command("timeout");
        collect(
            command.args(["--kill-after=1", EXEC_SECONDS]).args(argv),
            input,
        )
    }

    /// The stock `docker` CLI against this host's daemon.
    pub fn docker(&self, args: &[&str]) -> Result<Output> {
        self.exec(&[&["docker"], args].concat())
    }

    /// Runs `docker` with arguments that are separated by spaces. Fails if the command fails.
    pub fn docker_ok(&self, args: &str) -> Result<String> {
        let args: Vec<&str> = args.split_whitespace().collect();
        let output = self.docker(&args)?;
        output
            .ok()
            .with_context(|| format!("{}: docker {}", self.name, args.join(" ")))
    }

    /// Creates the image `busybox:latest` from this machine's busybox.
    pub fn import_busybox(&self) -> Result<()> {
        let import = ["docker", "import", "-", "busybox:latest"];
        let imported = self.exec_with(&import, &busybox_tar()?)?.ok();
        imported.with_context(|| format!("{}: docker import failed or timed out", self.name))?;
        Ok(())
    }

    /// Simulates a power cut: kills all processes of the host and removes its cgroups, mounts and files in memory (`/run`).
    /// Its network link remains. Only with [`Self::add_disk`] does it lose what was not synced.
    pub fn power_off(&self) -> Result<()> {
        let processes = cleanup::Scope::new(&self.mark(), &self.netns(), &self.cgroup());
        // Not after they have ended: unmounting a container's files syncs the disk.
        let copy = self.disk().exists().then(|| {
            processes.stop();
            self.copy_disk()
        });
        processes.kill()?;
        if !cgroup::remove_host(&self.lab, &self.name) {
            bail!("{}: the cgroups are still in use", self.name);
        }
        let exec_root = self.dir().join("exec");
        let has_run = mounts::all().iter().any(|mount| mount.point == exec_root);
        cleanup::unmount_below(&self.dir());
        if let Some(copy) = copy {
            self.boot_from(copy?)?;
        }
        if has_run {
            return self.add_run();
        }
        cleanup::remove_tree(&exec_root)
            .with_context(|| format!("{}: empty the exec root", self.name))
    }
}
