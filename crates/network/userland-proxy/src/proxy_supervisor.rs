//! Manages the PROXY relay's process, from the daemon's side: it runs in the routing mesh's sandbox while a port needs it.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::Result;
use async_trait::async_trait;
use engine_types::Error;
use sidecar::{FileId, Supervisor, file_id};
use tokio::sync::Mutex;

use crate::process::kill_relays;
use crate::proxy_process::Configuration;

/// Keeps a relay in the current sandbox. When this is dropped, the relay keeps running.
#[derive(Debug)]
pub struct ProxySupervisor {
    socket: PathBuf,
    arguments: Vec<OsString>,
    sandbox: Mutex<Option<Sandbox>>,
}

/// A relay cannot leave its network namespace, so each sandbox has a supervisor of its own.
#[derive(Debug)]
struct Sandbox {
    path: PathBuf,
    /// The path may later be gone or belong to another namespace.
    namespace: FileId,
    supervisor: Supervisor<Configuration, ()>,
    /// Whether a relay is wanted, once the supervisor has been told.
    wanted: Option<bool>,
}

impl ProxySupervisor {
    /// `socket` is the path of the relay's control socket. `arguments`, followed by the path of a
    /// network namespace, start this program as a relay.
    pub fn new(socket: PathBuf, arguments: Vec<OsString>) -> Self {
        Self {
            socket,
            arguments,
            sandbox: Mutex::default(),
        }
    }

    async fn update(&self, path: Option<PathBuf>, wanted: bool) -> Result<()> {
        let mut current = self.sandbox.lock().await;
        // The namespace may not exist yet.
        let namespace = path.as_ref().and_then(|path| file_id(path).ok());
        if let Some(former) = &mut *current
            && (Some(&former.path) != path.as_ref() || Some(former.namespace) != namespace)
        {
            former.keep(false).await?;
            // The sandbox is gone, and so are the connections through it.
            kill_relays(former.namespace);
            *current = None;
        }
        let Some((path, namespace)) = path.zip(namespace) else {
            return Ok(());
        };
        let sandbox = current.get_or_insert_with(|| {
            let mut arguments = self.arguments.clone();
            arguments.push(path.clone().into());
            Sandbox {
                path,
                namespace,
                supervisor: Supervisor::start("PROXY relay", self.socket.clone(), arguments),
                wanted: None,
            }
        });
        sandbox.keep(wanted).await
    }
}

#[async_trait]
impl cnm::ProxyRelay for ProxySupervisor {
    async fn keep(&self, sandbox: Option<PathBuf>, wanted: bool) -> engine_types::Result<()> {
        let kept = self.update(sandbox, wanted).await;
        kept.map_err(|error| Error::system(format!("{error:#}")))
    }
}

impl Sandbox {
    async fn keep(&mut self, wanted: bool) -> Result<()> {
        // Every change of a service comes here, and must not wait for a busy relay.
        if self.wanted == Some(wanted) {
            return Ok(());
        }
        // After a failure, the supervisor tries again by itself.
        self.wanted = Some(wanted);
        let configuration = wanted.then_some(self.namespace);
        self.supervisor.configure_or_retry(configuration).await
    }
}
