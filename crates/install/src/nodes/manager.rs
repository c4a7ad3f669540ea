//! The manager through which a command sees and changes the swarm.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::sync::Mutex;

use super::remote::{Access, Remote};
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
        if !host.starts_with("ssh://") {
            return Ok(Self::Socket(host.into()));
        }
        let (remote, _) = access.connect(host).await.context(host.to_owned())?;
        Ok(Self::Ssh(Box::new(remote.into())))
    }

    pub async fn ask(&self, call: ApiCall) -> Result<Value> {
        match self {
            Self::Socket(host) => call.send(host).await,
            Self::Ssh(remote) => remote.lock().await.ask(Request::Api(call)).await,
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

    /// `id` comes from the node.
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
        insist(ELECTION, async || {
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

/// Repeats an attempt until it succeeds. Returns its last error when the time is over.
pub async fn insist<T>(limit: Duration, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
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

/// Like [`insist`], but Ctrl-C ends it.
pub async fn wait(limit: Duration, mut condition: impl AsyncFnMut() -> Result<()>) -> Result<()> {
    insist(limit, async || {
        if check_interrupt().is_ok() {
            condition().await?;
        }
        Ok(())
    })
    .await?;
    check_interrupt()
}
