//! Starts a process through its [monitor] and the OCI runtime.
//!
//! The monitor detaches from the daemon at once, so containers and their logs outlive the daemon.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use engine_types::{Error, Result};
use monitor::{Options, Report, file};
use rustix::fs::{Mode, OFlags, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe;

use crate::error::Doing;
use crate::runtime::bundle::kill_start;
use crate::runtime::oci::Runtimes;
use crate::runtime::process::read_pid;
use crate::runtime::spawn::Child;
use crate::runtime::{attach, monitor_scope};

const PROGRAM: &[u8] = include_bytes!(env!("MONITOR_PROGRAM"));

pub(super) const NO_REPORT: &str = "the monitor exited without reporting a pid or an error";

/// How long the monitor and the runtime may take to start a process.
const LIMIT: Duration = Duration::from_secs(60);

/// How a monitor shall run a process.
pub(crate) struct Launch<'a> {
    /// The container's id.
    pub id: &'a str,
    /// All but the runtime's command.
    pub options: Options,
    /// The container's cgroup is a scope of systemd.
    pub in_scope: bool,
    /// The monitor keeps these open until the process ends.
    pub held: &'a [OwnedFd],
}

/// A monitor that was started.
pub(crate) struct Started {
    reports: BufReader<pipe::Receiver>,
    /// The process that we started. It forks the lasting monitor, writes the pid file and exits.
    first: Option<Child>,
    is_exec: bool,
    bundle: PathBuf,
}

/// The path of the program, which is written at the first call.
pub(crate) fn program() -> io::Result<String> {
    static FILE: OnceLock<OwnedFd> = OnceLock::new();
    let file = match FILE.get() {
        Some(file) => file,
        None => {
            let written = write_program()?;
            FILE.get_or_init(|| written)
        }
    };
    Ok(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// The file is on a tmpfs that is mounted nowhere: `/run` is often `noexec`, the disk may be full, and a hardened host
/// executes no memfd.
fn write_program() -> io::Result<OwnedFd> {
    let context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let mount = fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::empty(),
    )?;
    let open = |flags| {
        openat(
            &mount,
            monitor::NAME,
            flags | OFlags::CLOEXEC,
            Mode::RUSR | Mode::XUSR,
        )
    };
    File::from(open(OFlags::CREATE | OFlags::WRONLY)?).write_all(PROGRAM)?;
    Ok(open(OFlags::RDONLY)?)
}

impl Runtimes {
    /// Starts a monitor, which calls `create` or `exec` of the runtime. It serves the clients that have connected to
    /// `requests` before it reads any output.
    pub fn monitor(
        &self,
        runtime: &str,
        launch: &Launch<'_>,
        requests: &attach::Listener,
    ) -> Result<Started> {
        let what = "start the monitor";
        let options = Options {
            runtime: self.command(self.binary(runtime)?, launch),
            ..launch.options.clone()
        };
        let mut command = vec![monitor::NAME.into()];
        command.extend(options.to_arguments());
        // runc would take that socket for the container's, and wait until the container says that it is ready.
        let own = std::env::vars_os().filter(|(name, _)| name != "NOTIFY_SOCKET");
        let environment =
            Vec::from_iter(own.map(|(name, value)| OsString::from_iter([name, "=".into(), value])));

        let null = File::options().write(true).open("/dev/null").doing(what)?;
        let (theirs, reports) = pipe::pipe().doing(what)?;
        let theirs = theirs.into_blocking_fd().doing(what)?;
        let mut descriptors = vec![
            (requests.as_fd(), 0),
            (theirs.as_fd(), 1),
            (null.as_fd(), 2),
        ];
        descriptors.extend(launch.held.iter().map(|fd| (fd.as_fd(), fd.as_raw_fd())));
        let program = program().doing(what)?;
        let bundle = options.bundle;
        let child = Child::spawn(&program, &command, &environment, &bundle, &descriptors)?;
        Ok(Started {
            reports: BufReader::new(reports),
            first: Some(child),
            is_exec: options.is_exec,
            bundle,
        })
    }

    fn command(&self, runtime: PathBuf, launch: &Launch<'_>) -> Vec<OsString> {
        let bundle: &Path = &launch.options.bundle;
        let mut words = vec![runtime.into_os_string()];
        if launch.in_scope {
            words.push("--systemd-cgroup".into());
        }
        words.extend(["--root".into(), self.root.clone().into()]);
        words.extend(["--log".into(), "/dev/null".into()]);
        if launch.options.is_exec {
            words.extend(["exec", "--detach", "--process"].map(OsString::from));
            words.push(bundle.join("process.json").into());
            if launch.options.has_terminal {
                words.push("--tty".into());
            }
        } else {
            words.extend(["create".into(), "--bundle".into(), bundle.into()]);
        }
        words.extend(["--pid-file".into(), bundle.join(file::PID).into()]);
        words.push(launch.id.into());
        words
    }
}

impl Started {
    /// Waits for the process's pid. The error is the text that the runtime printed.
    pub async fn pid(&mut self) -> Result<i32> {
        if let Ok(pid) = tokio::time::timeout(LIMIT, self.reported_pid()).await {
            return pid;
        }
        kill_start(&self.bundle);
        let limit = LIMIT.as_secs();
        Err(Error::system(format!(
            "the OCI runtime did not start the process within {limit} s"
        )))
    }

    async fn reported_pid(&mut self) -> Result<i32> {
        // When it has exited, the pid file is complete.
        if let Some(first) = self.first.take() {
            first.wait().await?;
        }
        // The move overlaps the runtime's `create`.
        if !self.is_exec
            && let Some(pid) = read_pid(&self.bundle.join(file::MONITOR_PID))
            && let Err(error) = monitor_scope::join(pid).await
        {
            tracing::warn!(pid, %error, "a monitor stays in the daemon's unit, where systemctl kill would end it");
        }
        match self.report().await {
            Some(Report::Created { pid }) => Ok(pid),
            Some(Report::Failed(reason)) => Err(Error::system(reason)),
            _ => Err(Error::system(NO_REPORT)),
        }
    }

    /// Execs only: waits for the process's exit code. Returns `None` if the monitor was killed.
    pub async fn exit_code(&mut self) -> Option<i64> {
        match self.report().await? {
            Report::Exited { code } => Some(code.into()),
            _ => None,
        }
    }

    async fn report(&mut self) -> Option<Report> {
        let mut line = String::new();
        self.reports.read_line(&mut line).await.ok()?;
        Report::parse(&line)
    }
}
