//! Manages a process from the daemon's side.

use std::ffi::OsString;
use std::future::pending;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use rustix::process::{Pid, Signal, getpid, kill_process};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::control::{Answer, Connection, Greeting, PROBE, Passed, VERSION};
use crate::descriptors::PREDECESSOR;
use crate::process::{command, file_id, program};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
const PROBE_EVERY: Duration = Duration::from_secs(4);
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Connections that wait to be passed to the process.
const MAX_CONNECTIONS: usize = 64;

/// A handle to the supervising task. When it is dropped, the task ends, but the process keeps running.
#[derive(Debug)]
pub struct Supervisor<C, S> {
    requests: mpsc::UnboundedSender<Request<C, S>>,
    connections: mpsc::Sender<OwnedFd>,
}

#[derive(Debug)]
struct Request<C, S> {
    configuration: C,
    /// Whether to try again if no process can be started.
    retry: bool,
    done: oneshot::Sender<Result<S>>,
}

impl<C, S> Supervisor<C, S>
where
    C: Clone + Default + PartialEq + Serialize + Send + Sync + 'static,
    S: Default + DeserializeOwned + Send + 'static,
{
    /// `name` is for the log. `socket` is the path of the process's control socket. `arguments` start this program as that
    /// process.
    pub fn start(name: &'static str, socket: PathBuf, arguments: Vec<OsString>) -> Self {
        Self::with_changes(name, socket, arguments, |all, _| all.clone())
    }

    /// For large configurations. A process gets the first one as it is, and then `changes(next, former)`.
    pub fn with_changes(
        name: &'static str,
        socket: PathBuf,
        arguments: Vec<OsString>,
        changes: fn(&C, &C) -> C,
    ) -> Self {
        let (sender, requests) = mpsc::unbounded_channel();
        let supervision = Supervision {
            name,
            socket,
            arguments,
            changes,
            configuration: C::default(),
            process: None,
            outdated: None,
        };
        let (connections, accepted) = mpsc::channel(MAX_CONNECTIONS);
        tokio::spawn(supervision.run(requests, accepted));
        Self {
            requests: sender,
            connections,
        }
    }

    /// Hands a client's connection to the process. It is closed if no process runs, or if too many wait.
    pub fn pass_connection(&self, connection: OwnedFd) {
        let _ = self.connections.try_send(connection);
    }

    /// Replaces the process's configuration and returns its status. After an error, the former configuration still applies.
    ///
    /// To only read the status, send the same configuration again.
    pub async fn configure(&self, configuration: C) -> Result<S> {
        self.request(configuration, false).await
    }

    /// Like [`Self::configure`], but if no process can be started, the supervisor keeps the
    /// configuration and tries again every second.
    pub async fn configure_or_retry(&self, configuration: C) -> Result<S> {
        self.request(configuration, true).await
    }

    async fn request(&self, configuration: C, retry: bool) -> Result<S> {
        let (done, result) = oneshot::channel();
        let stopped = || anyhow!("its supervisor has stopped");
        let request = Request {
            configuration,
            retry,
            done,
        };
        self.requests.send(request).map_err(|_| stopped())?;
        result.await.map_err(|_| stopped())?
    }
}

struct Supervision<C> {
    name: &'static str,
    socket: PathBuf,
    arguments: Vec<OsString>,
    changes: fn(&C, &C) -> C,
    configuration: C,
    process: Option<Process>,
    /// A process of another release, which works until its successor does.
    outdated: Option<Process>,
}

impl<C: Clone + Default + PartialEq + Serialize> Supervision<C> {
    async fn run<S: Default + DeserializeOwned>(
        mut self,
        mut requests: mpsc::UnboundedReceiver<Request<C, S>>,
        mut connections: mpsc::Receiver<OwnedFd>,
    ) {
        let name = self.name;
        loop {
            let idle = self.configuration == C::default();
            let ended = async {
                match &mut self.process {
                    Some(process) => process.connection.closed().await,
                    None if !idle => sleep(RETRY_AFTER).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                request = requests.recv() => {
                    let Some(Request { configuration, retry, done }) = request else { return };
                    let result = self.configure(&configuration).await;
                    if result.is_ok() || (retry && self.process.is_none()) {
                        self.configuration = configuration;
                    }
                    // The caller may have stopped waiting.
                    let _ = done.send(result);
                }
                Some(connection) = connections.recv() => {
                    if let Some(process) = &mut self.process {
                        // The next turn notices a process that has ended.
                        let _ = process.pass(Passed::Connection, connection).await;
                    }
                }
                () = sleep(PROBE_EVERY), if !idle => self.probe().await,
                () = ended => {
                    if self.process.take().is_some() && !idle {
                        warn!("the {name} process has ended: starting another one");
                    }
                    let configuration = self.configuration.clone();
                    if let Err(error) = self.configure::<S>(&configuration).await {
                        warn!(error = format!("{error:#}"), "failed to configure the {name} process: trying again every second");
                    }
                }
            }
        }
    }

    /// Kills a process that hangs. It is then replaced like one that has ended.
    async fn probe(&mut self) {
        if let Some(process) = &mut self.process
            && let Err(error) = process.configure::<IgnoredAny>(&PROBE).await
        {
            debug!(%error, "the {} process does not answer", self.name);
            if is_shortage(&error) {
                // Half a message may be on its way.
                self.process = None;
            }
        }
    }

    async fn configure<S: Default + DeserializeOwned>(&mut self, configuration: &C) -> Result<S> {
        let name = self.name;
        let is_known = self.process.is_some();
        let changes = is_known.then(|| (self.changes)(configuration, &self.configuration));
        if self.process.is_none() && self.outdated.is_none() {
            self.settle_interrupted_upgrade().await?;
            match Process::connect(&self.socket, None).await {
                Ok(process) if process.is_current()? => self.process = Some(process),
                Ok(process) => self.outdated = Some(process),
                Err(error) if is_shortage(&error) => return Err(error.into()),
                Err(error) => debug!(%error, "cannot connect to a {name} process"),
            }
        }
        if let Some(process) = &mut self.process {
            match process
                .configure(changes.as_ref().unwrap_or(configuration))
                .await
            {
                Ok(answer) => return answer.map_err(anyhow::Error::msg),
                Err(error) if is_shortage(&error) => {
                    self.process = None;
                    return Err(error.into());
                }
                // The process ends by itself when it has been idle.
                Err(error) => debug!(%error, "the {name} process has ended"),
            }
            self.process = None;
        }
        if *configuration == C::default() {
            self.stop_outdated().await;
            return Ok(S::default());
        }
        let mut process = match self.start_successor(configuration).await? {
            Some(successor) => successor,
            None => self.start(&self.socket, Stdio::null()).await?,
        };
        let answer = process.configure(configuration).await?;
        let status = answer.map_err(anyhow::Error::msg)?;
        self.process = Some(process);
        Ok(status)
    }

    /// The control socket of a successor until it works. So the next daemon still finds the process in charge.
    fn next_socket(&self) -> PathBuf {
        self.socket.with_extension("next")
    }

    /// Replaces the outdated process, if there is one. That stays in charge if its successor fails.
    async fn start_successor(&mut self, configuration: &C) -> Result<Option<Process>> {
        let Some(outdated) = &mut self.outdated else {
            return Ok(None);
        };
        let (former, next) = std::os::unix::net::UnixStream::pair()?;
        if outdated
            .pass(Passed::Successor, former.into())
            .await
            .is_err()
        {
            // It has ended, or only this connection has failed.
            self.outdated = Process::connect(&self.socket, None).await.ok();
        }
        let mut successor = self
            .start(&self.next_socket(), OwnedFd::from(next).into())
            .await?;
        if let Err(error) = successor.configure::<IgnoredAny>(configuration).await? {
            // It would take packets from the sockets that the two share.
            successor.kill().await?;
            return Err(anyhow!(error));
        }
        self.stop_outdated().await;
        disk::rename(&self.next_socket(), &self.socket, disk::Survives::Crash)?;
        Ok(Some(successor))
    }

    async fn stop_outdated(&mut self) {
        if let Some(outdated) = self.outdated.take()
            && let Err(error) = outdated.stop(&C::default()).await
        {
            warn!(%error, "a {} process from before the upgrade is still running", self.name);
        }
    }

    /// Leaves one process in charge if the last daemon has ended while a successor was starting.
    async fn settle_interrupted_upgrade(&self) -> io::Result<()> {
        let Ok(mut successor) = Process::connect(&self.next_socket(), None).await else {
            return Ok(());
        };
        if UnixStream::connect(&self.socket).await.is_ok() {
            return successor.kill().await;
        }
        disk::rename(&self.next_socket(), &self.socket, disk::Survives::Crash)
    }

    async fn start(&self, socket: &Path, stdout: Stdio) -> Result<Process> {
        let started = async {
            // The file may be left over from a process that has ended.
            let _ = std::fs::remove_file(socket);
            let control = OwnedFd::from(UnixListener::bind(socket)?);
            let predecessor = self.outdated.as_ref().map(|_| (PREDECESSOR, "1"));
            let child = command(&self.arguments)
                .envs(predecessor)
                .stdin(control)
                .stdout(stdout)
                .spawn()?;
            Process::connect(socket, child.id()).await
        };
        started.await.context("failed to start the process")
    }
}

/// Such an error says nothing about the process. It may still run, and a second one would take its control socket but not its ports.
fn is_shortage(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOBUFS)
    )
}

/// A connection to the process.
struct Process {
    connection: Connection,
    id: Option<Pid>,
    greeting: Greeting,
}

impl Process {
    /// `child` is the id of a process that was just started. That of an older one is known to the socket.
    async fn connect(socket: &Path, child: Option<u32>) -> io::Result<Self> {
        let stream = UnixStream::connect(socket).await?;
        let id = match child {
            Some(id) => i32::try_from(id).ok(),
            None => stream.peer_cred()?.pid(),
        };
        let mut process = Self {
            connection: Connection::new(stream),
            id: id.and_then(Pid::from_raw).filter(|id| *id != getpid()),
            greeting: Greeting::default(),
        };
        process.greeting = process.ask(None::<&()>).await?;
        Ok(process)
    }

    /// Whether it runs this program, and finds the same files under the paths that it is given.
    fn is_current(&self) -> io::Result<bool> {
        let mounts = |id: Pid| file_id(format!("/proc/{}/ns/mnt", id.as_raw_nonzero())).ok();
        let has_own_mounts = self
            .id
            .and_then(mounts)
            .is_some_and(|its| Some(its) != mounts(getpid()));
        Ok(self.greeting.program() == Some(program()?) && !has_own_mounts)
    }

    /// Stops a process of another release: by its `idle` configuration, or by a signal if it speaks
    /// a newer protocol.
    async fn stop(mut self, idle: &impl Serialize) -> io::Result<()> {
        if self.greeting.version() <= VERSION {
            let answer = self.configure::<IgnoredAny>(idle).await?;
            return answer.map(drop).map_err(io::Error::other);
        }
        let id = self.id.ok_or(io::ErrorKind::NotFound)?;
        Ok(kill_process(id, Signal::TERM)?)
    }

    /// Kills the process if it does not read the request or does not answer: it would stand in the
    /// way of the next one.
    async fn ask<T: DeserializeOwned>(
        &mut self,
        request: Option<&impl Serialize>,
    ) -> io::Result<T> {
        let answer = async {
            if let Some(request) = request {
                self.connection.send(request).await?;
            }
            self.connection.receive().await
        };
        if let Ok(answer) = timeout(ANSWER_TIMEOUT, answer).await {
            return answer;
        }
        warn!(
            pid = self.id.map(Pid::as_raw_nonzero),
            "killing a process that does not answer"
        );
        self.kill().await?;
        Err(io::ErrorKind::TimedOut.into())
    }

    async fn kill(&mut self) -> io::Result<()> {
        if let Some(id) = self.id {
            kill_process(id, Signal::KILL)?;
            // The next process needs its ports.
            let _ = timeout(RETRY_AFTER, self.connection.closed()).await;
        }
        Ok(())
    }

    /// A process that has no use for the message closes the descriptor.
    async fn pass(&mut self, message: Passed, descriptor: OwnedFd) -> io::Result<IgnoredAny> {
        self.connection.pass(message, descriptor).await?;
        self.ask(None::<&()>).await
    }

    /// Sends a configuration. The inner error is the reason why the process still uses the former one.
    async fn configure<S: DeserializeOwned>(
        &mut self,
        configuration: &impl Serialize,
    ) -> io::Result<Result<S, String>> {
        Ok(match self.ask(Some(configuration)).await? {
            Answer::Done(status) => Ok(status),
            Answer::Failed(error) => Err(error),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    /// A process that is not connected itself, and the test's end of the connection.
    async fn greeted(greeting: &str) -> (Process, Connection, std::process::Child) {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket");
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let child = std::process::Command::new("sleep").arg("20").spawn();
        let child = child.unwrap();
        let greet = async {
            let mut daemon = Connection::new(listener.accept().await.unwrap().0);
            let greeting: serde_json::Value = greeting.parse().unwrap();
            daemon.send(&greeting).await.unwrap();
            daemon
        };
        let (process, daemon) = tokio::join!(Process::connect(&socket, Some(child.id())), greet);
        (process.unwrap(), daemon, child)
    }

    #[tokio::test]
    async fn processes_of_older_and_newer_releases_are_stopped() {
        let (older, mut daemon, mut child) = greeted("[1,2]").await;
        daemon.send(&["a status of another shape"]).await.unwrap();
        older.stop(&None::<u8>).await.unwrap();
        assert_eq!(daemon.receive::<Option<u8>>().await.unwrap(), None);
        child.kill().unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(Signal::KILL.as_raw()));

        let (newer, _daemon, mut child) = greeted(r#"[1,2,2,{"more":true}]"#).await;
        newer.stop(&None::<u8>).await.unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
    }

    #[tokio::test]
    async fn a_configuration_is_retried_after_a_failed_start() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("missing");
        let supervisor = Supervisor::<u8, ()>::start("test", missing.join("socket"), Vec::new());
        supervisor.configure_or_retry(7).await.unwrap_err();
        supervisor.configure(8).await.unwrap_err();
        std::fs::create_dir(&missing).unwrap();
        let listener = tokio::net::UnixListener::bind(missing.join("socket")).unwrap();
        let accepted = timeout(ANSWER_TIMEOUT, listener.accept()).await.unwrap();
        let mut daemon = Connection::new(accepted.unwrap().0);
        daemon.send(&program().unwrap()).await.unwrap();
        assert_eq!(daemon.receive::<u8>().await.unwrap(), 7);
    }

    #[tokio::test]
    async fn a_process_whose_successor_fails_is_found_by_the_next_daemon() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("test.sock");
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let (heard, mut messages) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            for _ in 0..2 {
                let mut daemon = Connection::new(listener.accept().await.unwrap().0);
                daemon.send(&[1, 2]).await.unwrap();
                while let Ok(message) = daemon.receive::<serde_json::Value>().await {
                    heard.send(message).unwrap();
                    daemon.send(&()).await.unwrap();
                }
            }
        });
        // With this argument, the test program ends at once.
        let daemon =
            || Supervisor::<u8, ()>::start("test", socket.clone(), vec!["--no-such-flag".into()]);
        daemon().configure(7).await.unwrap_err();
        assert_eq!(messages.try_recv().unwrap(), "Successor");
        assert!(messages.is_empty());
        daemon().configure(0).await.unwrap();
        assert_eq!(messages.try_recv().unwrap(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_that_does_not_answer_is_killed() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket");
        let _listener = UnixListener::bind(&socket).unwrap();
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        let error = Process::connect(&socket, Some(child.id())).await.err();
        assert_eq!(error.unwrap().kind(), io::ErrorKind::TimedOut);
        assert_eq!(child.wait().unwrap().signal(), Some(Signal::KILL.as_raw()));
    }
}
