//! The daemon of a host: starts, stops and kills it.

use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use crate::Host;
use crate::process::{self, wait_until};

/// Long, because an emulated machine first has to read the programs from its disk.
const START: Duration = Duration::from_secs(120);
/// dockerd gives each container ten seconds to stop.
const STOP: Duration = Duration::from_secs(20);
const GOING: Duration = Duration::from_secs(2);

impl Host {
    /// Starts `binary daemon` with directories of its own, and waits until it answers.
    pub fn spawn_pontoon(&self, binary: &Path, flags: &[&str]) -> Result<()> {
        let binary = binary.to_string_lossy().into_owned();
        self.spawn(vec![binary, "daemon".into()], flags)
    }

    /// Starts dockerd, which starts its own containerd.
    pub fn spawn_dockerd(&self, flags: &[&str]) -> Result<()> {
        // One cgroup driver everywhere: cgroup parents are paths then.
        let driver = ["--exec-opt", "native.cgroupdriver=cgroupfs"];
        let spawn = || self.spawn(vec!["dockerd".into()], &[&driver, flags].concat());
        // dockerd gives containerd 15 s, in which an emulated machine may not even have read it.
        for _ in 0..3 {
            match spawn() {
                Err(error)
                    if error
                        .to_string()
                        .ends_with("waiting for containerd to start") => {}
                started => return started,
            }
        }
        spawn()
    }

    fn spawn(&self, mut argv: Vec<String>, flags: &[&str]) -> Result<()> {
        let dir = self.dir();
        std::fs::create_dir_all(&dir)?;
        let path = |name: &str| dir.join(name).to_string_lossy().into_owned();
        for (flag, value) in [
            ("--data-root", path("data")),
            ("--exec-root", path("exec")),
            ("--pidfile", path("daemon.pid")),
            ("--host", format!("unix://{}", path("docker.sock"))),
            ("--cgroup-parent", self.cgroup()),
        ] {
            argv.extend([flag.to_string(), value]);
        }
        argv.extend(flags.iter().map(ToString::to_string));
        start(self, argv)
    }

    /// The process of the host's daemon, if it runs.
    pub fn daemon_pid(&self) -> Option<u32> {
        let daemon = Daemon::load(self).ok()?;
        daemon.process.is_alive().then_some(daemon.process.pid)
    }

    /// Whether a daemon answers on the host's socket, whoever has started it.
    pub fn daemon_answers(&self) -> bool {
        ping(self).is_ok()
    }

    /// Starts the daemon again with the same flags.
    pub fn restart_daemon(&self) -> Result<()> {
        self.stop_daemon()?;
        self.start_daemon()
    }

    /// Starts a stopped daemon with the flags that it had, and waits until it answers.
    pub fn start_daemon(&self) -> Result<()> {
        start(self, Daemon::load(self)?.argv)
    }

    /// Sends SIGTERM, and SIGKILL if the daemon does not stop in time.
    pub fn stop_daemon(&self) -> Result<()> {
        Daemon::load(self)?.stop()
    }

    /// Sends SIGKILL to the daemon. Its containers and helpers keep running.
    pub fn kill_daemon(&self) -> Result<()> {
        Daemon::load(self)?.kill()
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Daemon {
    process: process::Id,
    argv: Vec<String>,
}

impl Daemon {
    fn load(host: &Host) -> Result<Self> {
        let text = std::fs::read(host.dir().join("daemon.json"))
            .with_context(|| format!("host {} has no daemon", host.name))?;
        Ok(serde_json::from_slice(&text)?)
    }

    fn stop(&self) -> Result<()> {
        self.process.signal(Signal::TERM);
        wait_until(STOP, || !self.process.is_alive());
        self.kill()
    }

    fn kill(&self) -> Result<()> {
        self.process.signal(Signal::KILL);
        if !wait_until(STOP, || !self.process.is_alive()) {
            bail!("process {} does not die", self.process.pid);
        }
        self.process.reap();
        Ok(())
    }
}

/// Starts the daemon in the background and waits until its API answers.
fn start(host: &Host, argv: Vec<String>) -> Result<()> {
    if let Ok(Daemon { process, .. }) = Daemon::load(host) {
        if process.is_alive() {
            bail!(
                "{} has a daemon already: process {}",
                host.name,
                process.pid
            );
        }
        process.reap();
    }
    for file in ["daemon.pid", "exec/containerd/containerd.pid"] {
        remove_stale(&host.dir().join(file));
    }
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .open(host.log())?;
    let mut command = host.command("unshare");
    // Labs cannot reach the machine's DNS server: who looks for a registry shall know that soon.
    command.env("RES_OPTIONS", "single-request timeout:1 attempts:1");
    // Each host has a name of its own, as the nodes of a swarm have.
    let mut scene = "echo \"$0\" >/proc/sys/kernel/hostname && ".to_string();
    command.arg("--uts");
    let binds = [
        (host.resolv_conf(), "/etc/resolv.conf"),
        (host.boot_id(), "/proc/sys/kernel/random/boot_id"),
    ];
    if host.resolv_conf().exists() {
        command.arg("--mount");
    } else if host.boot_id().exists() {
        // The next daemon has to find the mounts of this one.
        command.args(["--mount", "--propagation", "unchanged"]);
        scene += "mount --make-rprivate /proc && ";
    }
    for (file, at) in binds.iter().filter(|(file, _)| file.exists()) {
        scene += &format!("mount --bind {} {at} && ", file.display());
    }
    let child = command
        .args(["--", "sh", "-c", &(scene + "exec \"$@\"")])
        .arg(&host.name)
        .args(&argv)
        // No registry can be reached, and both kinds of daemon are to know.
        .env("DOCKER_SERVICE_PREFER_OFFLINE_IMAGE", "1")
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        // A terminal's Ctrl-C is not for the daemon.
        .process_group(0)
        .spawn()
        .context("cannot start nsenter")?;
    let process = process::Id::of(child.id()).context("the daemon exited at once")?;
    let daemon = Daemon { process, argv };
    let record = File::create(host.dir().join("daemon.json"))?;
    serde_json::to_writer(record, &daemon)?;
    let mut answers = false;
    wait_until(START, || {
        answers = ping(host).is_ok();
        answers || !daemon.process.is_alive()
    });
    if !answers {
        daemon.kill()?;
        let log = std::fs::read_to_string(host.log()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(15)..].join("\n");
        bail!("the daemon of {} does not answer:\n{tail}", host.name);
    }
    Ok(())
}

/// Removes pid files of dead processes, and of containerd, which ends with its dockerd. dockerd takes a zombie
/// process for a running one and refuses to start.
fn remove_stale(file: &Path) {
    let Ok(text) = std::fs::read_to_string(file) else {
        return;
    };
    let process = text.trim().parse().ok().and_then(process::Id::of);
    if wait_until(GOING, || process.is_none_or(|process| !process.is_alive())) {
        let _ = std::fs::remove_file(file);
    }
}

fn ping(host: &Host) -> Result<()> {
    let mut stream = UnixStream::connect(host.daemon_socket())?;
    let timeout = Some(Duration::from_secs(2));
    stream.set_read_timeout(timeout)?;
    stream.set_write_timeout(timeout)?;
    stream.write_all(b"GET /_ping HTTP/1.0\r\nHost: docker\r\n\r\n")?;
    let mut status = [0; 12];
    stream.read_exact(&mut status)?;
    match status.ends_with(b" 200") {
        true => Ok(()),
        false => bail!("ping is not answered well"),
    }
}
