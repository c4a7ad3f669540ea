//! The manager through which a command sees and changes the swarm.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::sync::Mutex;

use super::logins::Login;
use super::remote::{Access, Remote, THIS_HOST};
use super::terminal::check_interrupt;
use crate::protocol::{ApiCall, Request, release};

/// Long enough for the managers to elect a leader.
pub const ELECTION: Duration = Duration::from_secs(30);

pub enum Manager {
    Socket(String),
    Ssh(Box<Mutex<Remote>>),
}

impl Manager {
    pub async fn open(host: &str, access: &Access) -> Result<Self> {
        // ssh is to run with the user's own keys, so only the way to the socket takes sudo.
        let host = if needs_sudo(host) { THIS_HOST } else { host };
        if host != THIS_HOST && !host.starts_with("ssh://") {
            return Ok(Self::Socket(host.into()));
        }
        let (remote, _) = access
            .connect_as(&Login::named(host))
            .await
            .context(host.to_owned())?;
        Ok(Self::Ssh(Box::new(remote.into())))
    }

    pub async fn ask(&self, call: ApiCall) -> Result<Value> {
        match self {
            Self::Socket(host) => call.send(host).await,
            Self::Ssh(remote) => {
                let mut remote = remote.lock().await;
                let answer = remote.ask(Request::Api(call)).await;
                answer.with_context(|| remote.name.clone())
            }
        }
    }

    /// Returns the swarm's section of `docker info`, or fails if this is no manager of Pontoon's.
    pub async fn membership(&self) -> Result<Value> {
        let info = self.ask(ApiCall::new("GET", "/info")).await?;
        ensure!(
            release(&info["ServerVersion"]).is_some(),
            "that daemon is Docker's"
        );
        ensure!(
            info["Swarm"]["ControlAvailable"] == true,
            "that daemon is not a swarm manager"
        );
        Ok(info["Swarm"].clone())
    }

    pub async fn list(&self, path: &str) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(
            self.ask(ApiCall::new("GET", path)).await?,
        )?)
    }

    pub async fn has_ingress(&self) -> Result<bool> {
        let networks = self.list("/networks").await?;
        Ok(networks.iter().any(|network| network["Ingress"] == true))
    }

    /// Searches the listing, because a node's word for its `id` does not belong in a URL.
    pub async fn node(&self, id: &str) -> Result<Value> {
        let found = self
            .list("/nodes")
            .await?
            .into_iter()
            .find(|node| node["ID"] == id);
        found.context("it is not a node of this swarm")
    }

    /// Changes a field of a node's spec.
    pub async fn set(&self, id: &str, field: &str, value: &str) -> Result<()> {
        // The node's version changes with its status.
        retry(ELECTION, async || {
            let node = self.node(id).await?;
            let mut spec = node["Spec"].as_object().cloned().unwrap_or_default();
            spec.insert(field.into(), value.into());
            let path = format!("/nodes/{id}/update?version={}", node["Version"]["Index"]);
            self.ask(ApiCall::post(&path, &spec.into())).await.map(drop)
        })
        .await
    }

    pub async fn close(self) {
        if let Self::Ssh(remote) = self {
            remote.into_inner().close().await;
        }
    }
}

fn needs_sudo(host: &str) -> bool {
    let socket = host.trim_start_matches("unix://");
    host == api_client::local_daemon()
        && rustix::fs::access(socket, rustix::fs::Access::WRITE_OK)
            == Err(rustix::io::Errno::ACCESS)
}

/// Repeats an attempt until it succeeds. Returns its last error when the time is over.
pub async fn retry<T>(limit: Duration, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let begin = Instant::now();
    loop {
        match attempt().await {
            Err(_) if begin.elapsed() < limit => {
                tokio::time::sleep(Duration::from_millis(300)).await
            }
            result => return result,
        }
    }
}

/// Like [`retry`], but Ctrl-C ends it.
pub async fn wait(limit: Duration, mut condition: impl AsyncFnMut() -> Result<()>) -> Result<()> {
    retry(limit, async || {
        if check_interrupt().is_ok() {
            condition().await?;
        }
        Ok(())
    })
    .await?;
    check_interrupt()
}
