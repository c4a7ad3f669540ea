//! Manages the PROXY relay's process, from the daemon's side: it runs in the routing mesh's sandbox while a port needs it.

use std::ffi::OsString;
use std::future::pending;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use async_trait::async_trait;
use engine_types::Error;
use rustix::process::Signal;
use sidecar::{FileId, command, file_id};
use tokio::io::AsyncReadExt as _;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::process::{RelayProcess, find_relay, find_relays};

const START_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A handle to the supervising task. When it is dropped, the task ends, but the relay keeps running.
#[derive(Debug)]
pub struct ProxySupervisor(mpsc::UnboundedSender<Request>);

#[derive(Debug)]
struct Request {
    sandbox: Option<PathBuf>,
    wanted: bool,
    done: oneshot::Sender<Result<()>>,
}

impl ProxySupervisor {
    /// `arguments`, followed by the path of a network namespace, start this program as a relay.
    pub fn start(arguments: Vec<OsString>) -> Self {
        let (sender, requests) = mpsc::unbounded_channel();
        let supervision = Supervision {
            arguments,
            sandbox: None,
            wanted: false,
            relay: None,
        };
        tokio::spawn(supervision.run(requests));
        Self(sender)
    }
}

#[async_trait]
impl cnm::ProxyRelay for ProxySupervisor {
    async fn keep(&self, sandbox: Option<PathBuf>, wanted: bool) -> engine_types::Result<()> {
        let (done, result) = oneshot::channel();
        let stopped = || Error::system("the supervisor of the PROXY relay has stopped");
        let request = Request {
            sandbox,
            wanted,
            done,
        };
        self.0.send(request).map_err(|_| stopped())?;
        let kept = result.await.map_err(|_| stopped())?;
        kept.map_err(|error| Error::system(format!("{error:#}")))
    }
}

struct Supervision {
    arguments: Vec<OsString>,
    /// Path and identity of the network namespace. The path may later be gone or belong to another namespace.
    sandbox: Option<(PathBuf, FileId)>,
    wanted: bool,
    relay: Option<RelayProcess>,
}

impl Supervision {
    async fn run(mut self, mut requests: mpsc::UnboundedReceiver<Request>) {
        loop {
            let ended = async {
                match &self.relay {
                    Some(relay) => relay.ended().await,
                    None if self.wanted && self.sandbox.is_some() => sleep(RETRY_AFTER).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                request = requests.recv() => {
                    let Some(request) = request else { return };
                    let result = self.update(request.sandbox, request.wanted).await;
                    // The caller may have stopped waiting.
                    let _ = request.done.send(result);
                }
                () = ended => {
                    if self.relay.take().is_some() {
                        warn!("the PROXY relay has ended: starting another one");
                    }
                    if let Err(error) = self.ensure_relay().await {
                        warn!(error = format!("{error:#}"), "failed to start the PROXY relay: ports whose tasks want a PROXY header are unavailable");
                    }
                }
            }
        }
    }

    async fn update(&mut self, sandbox: Option<PathBuf>, wanted: bool) -> Result<()> {
        let identify = |path: PathBuf| {
            let id = file_id(&path);
            let id = id.with_context(|| format!("cannot access {}", path.display()));
            Ok::<_, anyhow::Error>((path, id?))
        };
        // The namespace may not exist yet.
        let sandbox = sandbox.filter(|path| path.exists());
        let sandbox = sandbox.map(identify).transpose()?;
        if sandbox == self.sandbox && wanted == self.wanted {
            return Ok(());
        }
        if sandbox != self.sandbox
            && let Some((_, previous)) = &self.sandbox
        {
            // The previous sandbox is gone, and so are the connections through it.
            let obsolete = find_relays(*previous);
            obsolete.iter().for_each(|relay| relay.signal(Signal::KILL));
            self.relay = None;
        }
        (self.sandbox, self.wanted) = (sandbox, wanted);
        self.ensure_relay().await
    }

    /// Makes sure that one relay of the current version runs if it is needed. All others stop accepting connections.
    async fn ensure_relay(&mut self) -> Result<()> {
        let Some((path, namespace)) = self.sandbox.clone() else {
            return Ok(());
        };
        let mut serving = find_relays(namespace);
        serving.retain(|relay| relay.serving);
        let found = serving.iter().position(|relay| relay.current);
        let found = found.map(|i| serving.swap_remove(i));
        self.relay = match (self.wanted, found) {
            (true, Some(relay)) => Some(relay),
            (true, None) => {
                let pid = self.spawn(path).await?;
                Some(find_relay(pid, namespace).context("the relay ended immediately")?)
            }
            (false, found) => {
                serving.extend(found);
                None
            }
        };
        for relay in serving {
            info!("stopping a PROXY relay that is no longer needed");
            relay.signal(Signal::TERM);
        }
        Ok(())
    }

    /// Starts a relay and waits until it listens. Returns its pid.
    async fn spawn(&self, sandbox: PathBuf) -> Result<i32> {
        let mut relay = command(&self.arguments)
            .arg(sandbox)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("failed to start a relay")?;
        let pid = relay.id().context("the relay ended immediately")?;
        let mut output = relay.stdout.take().context("the relay has no output")?;
        match timeout(START_TIMEOUT, output.read_u8()).await {
            Ok(Ok(_)) => Ok(i32::try_from(pid)?),
            Ok(Err(_)) => bail!("the relay ended: {}", relay.wait().await?),
            Err(_) => {
                relay.start_kill()?;
                bail!("the relay is not listening after {START_TIMEOUT:?}")
            }
        }
    }
}
