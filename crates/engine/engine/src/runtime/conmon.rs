//! conmon: starts a process through the OCI runtime, and keeps its streams, log and exit code.
//!
//! ```text
//!   daemon ── conmon ── runc create ── (container's init, adopted by conmon)
//!      ▲  sync pipe │
//!      └────────────┘  {"data": pid} or {"data": -1, "message": …}
//! ```
//!
//! conmon detaches from the daemon at once, so containers and their logs outlive the daemon.

use std::ffi::OsString;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use engine_types::{Error, Result};
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::pipe;

use crate::error::Doing;
use crate::runtime::bundle::{conmon_of, kill_start, read_exit_code};
use crate::runtime::conmon_scope;
use crate::runtime::exit_codes::SPARE;
use crate::runtime::oci::Runtimes;
use crate::runtime::process::{ended, read_pid};
use crate::runtime::spawn::Child;

/// Longer than any message of conmon.
const MESSAGE_LIMIT: u64 = 64 << 10;

pub(super) const NO_REPORT: &str = "conmon exited without reporting a pid or an error";

/// How long conmon and the runtime may take to start a process.
const LIMIT: Duration = Duration::from_secs(60);

/// The file in an exec's bundle to which the runtime logs, in JSON objects.
const RUNTIME_LOG: &str = "runtime.log";

/// Runs `$@` with the OOM score `$0`. Without the right to lower it, the daemon's own stays.
const WITH_OOM_SCORE: &str = r#"echo "$0" 2>/dev/null >/proc/self/oom_score_adj; exec "$@""#;

/// One line from conmon's sync pipe.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Report {
    /// A pid or exit code; negative when the runtime failed.
    data: i32,
    message: String,
}

/// How conmon shall run a process.
pub(crate) struct Conmon<'a> {
    pub id: &'a str,
    /// Id of the container or exec.
    pub unit: &'a str,
    pub name: &'a str,
    /// Folder for the attach socket, the control fifo, pid files and the exit code.
    pub bundle: &'a Path,
    pub tty: bool,
    pub stdin: bool,
    /// Keep the process's stdin open when an attached client leaves.
    pub keep_stdin: bool,
    /// `None` for no log.
    pub log: Option<Log>,
    pub kind: Kind,
    /// The container's cgroup is a scope of systemd.
    pub in_scope: bool,
    /// conmon keeps these open until the process ends.
    pub held: &'a [OwnedFd],
    /// For the process to inherit: crun does not set that of an exec.
    pub oom_score_adj: Option<i64>,
}

/// Where conmon writes the output to.
pub(crate) struct Log {
    pub path: PathBuf,
    /// Size in bytes at which conmon replaces the file by a new one.
    pub max_size: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The container itself.
    Container,
    /// Another process in a running container. When attached, it starts after the second call of [`Started::go`], which
    /// must come once the streams are connected.
    Exec { attached: bool },
}

/// Our ends of the pipes to a conmon that was started.
pub(crate) struct Started {
    sync: BufReader<pipe::Receiver>,
    go: Option<pipe::Sender>,
    /// Attached execs only: reports that the attach socket exists.
    attach: Option<BufReader<pipe::Receiver>>,
    stderr: pipe::Receiver,
    /// The process that we started. It forks the lasting conmon, writes the pid file and exits.
    first: Option<Child>,
    kind: Kind,
    bundle: PathBuf,
}

impl Runtimes {
    /// Starts conmon, which calls `create` or `exec` of the runtime.
    pub fn conmon(&self, runtime: &str, conmon: &Conmon<'_>) -> Result<Started> {
        let what = "start conmon";
        let (sync_send, sync) = pipe::pipe().doing(what)?;
        let mut inherited = vec![("_OCI_SYNCPIPE", sync_send.into_blocking_fd().doing(what)?)];
        let (mut go, mut attach) = (None, None);
        if let Kind::Exec { attached: true } = conmon.kind {
            let (send, receive) = pipe::pipe().doing(what)?;
            inherited.push(("_OCI_STARTPIPE", receive.into_blocking_fd().doing(what)?));
            go = Some(send);
            let (send, receive) = pipe::pipe().doing(what)?;
            inherited.push(("_OCI_ATTACHPIPE", send.into_blocking_fd().doing(what)?));
            attach = Some(BufReader::new(receive));
        }
        let mut command = Vec::new();
        if let Some(score) = conmon.oom_score_adj {
            command
                .extend(["/bin/sh", "-c", WITH_OOM_SCORE, &score.to_string()].map(OsString::from));
        }
        command.push(self.config.load().conmon.clone().into());
        command.extend(self.arguments(&self.binary(runtime)?, conmon));

        let mut environment = Vec::from_iter(
            inherited
                .iter()
                .map(|(name, fd)| format!("{name}={}", fd.as_raw_fd()).into()),
        );
        // runc would take that socket for the container's, and wait until the container says that it is ready.
        let own = std::env::vars_os().filter(|(name, _)| name != "NOTIFY_SOCKET");
        environment.extend(own.map(|(name, value)| OsString::from_iter([name, "=".into(), value])));

        let null = std::fs::File::options()
            .read(true)
            .write(true)
            .open("/dev/null")
            .doing(what)?;
        let (errors, stderr) = pipe::pipe().doing(what)?;
        let errors = errors.into_blocking_fd().doing(what)?;
        let mut descriptors = vec![(null.as_fd(), 0), (null.as_fd(), 1), (errors.as_fd(), 2)];
        let kept = inherited.iter().map(|(_, fd)| fd).chain(conmon.held);
        descriptors.extend(kept.map(|fd| (fd.as_fd(), fd.as_raw_fd())));
        let child = Child::spawn(&command, &environment, conmon.bundle, &descriptors)?;
        Ok(Started {
            sync: BufReader::new(sync),
            go,
            attach,
            stderr,
            first: Some(child),
            kind: conmon.kind,
            bundle: conmon.bundle.to_owned(),
        })
    }

    fn arguments(&self, runtime: &Path, conmon: &Conmon<'_>) -> Vec<OsString> {
        let mut args: Vec<OsString> = Vec::new();
        let mut option = |name: &str, value: OsString| {
            args.push(name.into());
            args.push(value);
        };
        let bundle = conmon.bundle;
        option("--api-version", "1".into());
        option("-c", conmon.id.into());
        option("-u", conmon.unit.into());
        option("-n", conmon.name.into());
        option("-r", runtime.into());
        option("-b", bundle.into());
        option("-p", bundle.join("pid").into());
        option("--conmon-pidfile", bundle.join("conmon.pid").into());
        let mut log = OsString::from("none");
        if let Some(file) = &conmon.log {
            log = "k8s-file:".into();
            log.push(&file.path);
            if let Some(size) = file.max_size {
                option("--log-size-max", size.to_string().into());
            }
        }
        option("-l", log);
        for argument in ["--root".into(), self.root.clone().into_os_string()] {
            option("--runtime-arg", argument);
        }
        let exec = matches!(conmon.kind, Kind::Exec { .. });
        option("--runtime-arg", "--log".into());
        if exec {
            option("--runtime-arg", bundle.join(RUNTIME_LOG).into());
            option("--runtime-arg", "--log-format=json".into());
            option("--persist-dir", bundle.into());
            option("--exec-process-spec", bundle.join("process.json").into());
        } else {
            option("--runtime-arg", "/dev/null".into());
            option("--persist-dir", bundle.join(SPARE).into());
            option("--exit-dir", bundle.into());
        }
        let flags = [
            ("-e", exec),
            (
                "--exec-attach",
                conmon.kind == Kind::Exec { attached: true },
            ),
            ("--systemd-cgroup", conmon.in_scope),
            ("--full-attach", true),
            ("--no-sync-log", true),
            ("-t", conmon.tty),
            ("-i", conmon.stdin),
            ("--leave-stdin-open", conmon.keep_stdin),
        ];
        args.extend(
            flags
                .into_iter()
                .filter(|(_, on)| *on)
                .map(|(flag, _)| flag.into()),
        );
        args
    }
}

impl Started {
    /// Waits for the process's pid. The error is the text that the runtime printed.
    pub async fn pid(&mut self) -> Result<i32> {
        match tokio::time::timeout(LIMIT, self.reported_pid()).await {
            Ok(pid) => pid,
            Err(_) => Err(self.give_up()),
        }
    }

    /// Ends a conmon that hangs, and the runtime that it has started.
    fn give_up(&self) -> Error {
        kill_start(&self.bundle);
        let limit = LIMIT.as_secs();
        Error::system(format!(
            "conmon or the OCI runtime did not start the process within {limit} s"
        ))
    }

    async fn reported_pid(&mut self) -> Result<i32> {
        // When it has exited, the pid file is complete.
        if let Some(first) = self.first.take() {
            first.wait().await?;
        }
        // The move overlaps the runtime's `create`.
        if self.kind == Kind::Container
            && let Some(pid) = read_pid(&self.bundle.join("conmon.pid"))
            && let Err(error) = conmon_scope::join(pid).await
        {
            tracing::warn!(pid, %error, "a conmon stays in the daemon's unit, where systemctl kill would end it");
        }
        match read_report(&mut self.sync).await? {
            Some(report) if report.data >= 0 => Ok(report.data),
            Some(report) => Err(Error::system(report.message.trim())),
            None => {
                // conmon 2.2.0 and 2.2.1 do not report why an exec could not start.
                if let Some(message) = logged_error(&self.bundle) {
                    return Err(Error::system(message));
                }
                let mut text = String::new();
                let mut stderr = (&mut self.stderr).take(MESSAGE_LIMIT);
                // conmon has closed the sync pipe, so its error text is complete.
                let _ = stderr.read_to_string(&mut text).await;
                match text.trim() {
                    "" => Err(Error::system(NO_REPORT)),
                    text => Err(Error::system(text)),
                }
            }
        }
    }

    /// Execs only: waits for the process's exit code. Returns `None` if conmon has failed to report it.
    pub async fn exit_code(&mut self) -> Option<i64> {
        if let Ok(Some(report)) = read_report(&mut self.sync).await {
            return Some(i64::from(report.data));
        }
        // conmon 2.0.25 closes the pipe too early. It then writes the code to its file, and exits.
        if let Some(conmon) = conmon_of(&self.bundle) {
            let _ = tokio::time::timeout(LIMIT, ended(&conmon)).await;
        }
        read_exit_code(&self.bundle)
    }

    /// Attached execs only: lets conmon continue.
    pub async fn go(&mut self) -> Result<()> {
        match &mut self.go {
            Some(go) => go.write_all(b"\n").await.doing("start the process"),
            None => Ok(()),
        }
    }

    /// Attached execs only: waits until the attach socket exists.
    pub async fn attachable(&mut self) -> Result<()> {
        let Some(attach) = &mut self.attach else {
            return Ok(());
        };
        match tokio::time::timeout(LIMIT, read_report(attach)).await {
            Ok(report) => report.map(drop),
            Err(_) => Err(self.give_up()),
        }
    }
}

/// Returns the last error in the runtime's log.
fn logged_error(bundle: &Path) -> Option<String> {
    let log = std::fs::read_to_string(bundle.join(RUNTIME_LOG)).ok()?;
    let entries = serde_json::Deserializer::from_str(&log).into_iter::<serde_json::Value>();
    let entry = entries
        .map_while(|entry| entry.ok())
        .filter(|entry| entry["level"] == "error")
        .last()?;
    entry["msg"].as_str().map(str::to_owned)
}

/// Waits for the next report. Returns `None` when conmon has closed the pipe.
async fn read_report(from: &mut BufReader<pipe::Receiver>) -> Result<Option<Report>> {
    let mut line = String::new();
    let what = "read conmon's report";
    let mut limited = from.take(MESSAGE_LIMIT);
    limited.read_line(&mut line).await.doing(what)?;
    if line.is_empty() {
        return Ok(None);
    }
    serde_json::from_str(&line).map(Some).doing(what)
}
