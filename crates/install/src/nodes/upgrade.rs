//! `pontoon node upgrade`. Every node gets the program and is checked before the first one changes.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use serde_json::Value;

use super::manager::{Manager, wait};
use super::remote::{Access, Remote, THIS_HOST};
use super::terminal::{check_interrupt, report};
use crate::protocol::{Installed, Request, release, text};

const AT_ONCE: usize = 32;
const VERSION: &str = env!("CARGO_PKG_VERSION");

pub struct Upgrade {
    /// Without any, all nodes are upgraded.
    pub hosts: Vec<String>,
    pub manager: String,
    pub timeout: Duration,
}

struct Node {
    remote: Remote,
    /// As the manager lists it.
    listed: Value,
    action: Action,
}

enum Action {
    Nothing,
    ReplaceProgram,
    InstallPackage { format: String, file: PathBuf },
}

impl Node {
    fn is_manager(&self) -> bool {
        self.listed["ManagerStatus"].is_object()
    }
}

fn listed_release(node: &Value) -> Option<&str> {
    release(&node["Description"]["Engine"]["EngineVersion"])
}

impl Upgrade {
    pub async fn run(&self, access: &Access) -> Result<()> {
        let manager = Manager::open(&self.manager, access).await?;
        let mut nodes = Vec::new();
        let result = self.upgrade_all(&manager, access, &mut nodes).await;
        join_all(nodes.into_iter().map(|node| node.remote.close())).await;
        manager.close().await;
        result
    }

    async fn upgrade_all(
        &self,
        manager: &Manager,
        access: &Access,
        nodes: &mut Vec<Node>,
    ) -> Result<()> {
        let hosts = self.hosts(manager).await?;
        let prepared = stream::iter(&hosts).map(|host| prepare(manager, host, access));
        let prepared: Vec<_> = prepared.buffered(AT_ONCE).collect().await;
        for (host, node) in hosts.iter().zip(prepared) {
            match node {
                Ok(node) => nodes.push(node),
                Err(error) => report(host, &format!("failed: {error:#}")),
            }
        }
        ensure!(
            nodes.len() == hosts.len(),
            "no node was changed: mend those that have failed, or name the others"
        );

        nodes.sort_by_key(|node| {
            (
                node.is_manager(),
                node.listed["ManagerStatus"]["Leader"] == true,
            )
        });
        for node in nodes {
            if let Err(error) = self.upgrade(manager, node).await {
                report(&node.remote.name, &format!("failed: {error:#}"));
                bail!(
                    "stopped at {}: the nodes after it are unchanged",
                    node.remote.name
                );
            }
        }
        Ok(())
    }

    async fn hosts(&self, manager: &Manager) -> Result<Vec<String>> {
        let own = match manager.membership().await {
            Ok(own) => own,
            Err(error) => {
                bail!("{error:#}: run this on a manager, or name one with -H ssh://USER@HOST")
            }
        };
        if !self.hosts.is_empty() {
            return Ok(self.hosts.clone());
        }
        let mut hosts = Vec::new();
        for node in manager.list("/nodes").await? {
            let is_asked = node["ID"] == own["NodeID"];
            if listed_release(&node).is_none() {
                report(
                    &address(&node),
                    "left alone, because it does not run Pontoon",
                );
            } else if is_asked && self.manager.starts_with("unix://") {
                hosts.push(THIS_HOST.into());
            } else if is_asked && self.manager.starts_with("ssh://") {
                hosts.push(self.manager.clone());
            } else {
                hosts.push(address(&node));
            }
        }
        Ok(hosts)
    }

    async fn upgrade(&self, manager: &Manager, node: &mut Node) -> Result<()> {
        check_interrupt()?;
        let is_manager = node.is_manager();
        let Node {
            remote,
            listed,
            action,
        } = node;
        if is_manager && !matches!(action, Action::Nothing) {
            wait(self.timeout, async || check_managers(manager).await).await?;
        }
        // The first two releases cannot tell.
        let mut peers = remote.try_tunnels().await.unwrap_or_default();
        peers.retain(|peer| peer.answers);
        match action {
            Action::Nothing => report(&remote.name, "has this program already"),
            Action::ReplaceProgram => drop(remote.ask(Request::Upgrade).await?),
            Action::InstallPackage { format, file } => {
                let bytes = std::fs::read(&file)
                    .with_context(|| format!("cannot read {}", file.display()))?;
                let request = Request::UpgradePackage {
                    format: format.clone(),
                    length: bytes.len() as u64,
                };
                remote.ask_with(request, &bytes).await?;
            }
        }
        let is_back = wait(self.timeout, async || {
            let own = remote.membership().await?;
            let state = text(&own["LocalNodeState"]);
            ensure!(
                state != "locked",
                "it is locked: run docker swarm unlock on it, and this command again"
            );
            ensure!(
                state == "active" && text(&own["Error"]).is_empty(),
                "its state is {state} {}",
                text(&own["Error"])
            );
            let seen = manager.node(text(&listed["ID"])).await?;
            ensure!(
                seen["Status"]["State"] == "ready" && listed_release(&seen) == Some(VERSION),
                "the managers do not list it as ready with {VERSION}"
            );
            if is_manager {
                ensure!(
                    own["ControlAvailable"] == true
                        && seen["ManagerStatus"]["Reachability"] == "reachable",
                    "it is not a reachable manager"
                );
            }
            let tunnels = remote.try_tunnels().await?;
            if let Some(lost) = peers.iter().find(|peer| !tunnels.contains(peer)) {
                bail!("it no longer reaches {} across an overlay", lost.address);
            }
            Ok(())
        });
        is_back.await.context("it has not come back")?;
        report(&remote.name, &format!("ready, with {VERSION}"));
        Ok(())
    }
}

/// A manager's status may have the address 0.0.0.0.
fn address(node: &Value) -> String {
    match text(&node["ManagerStatus"]["Addr"]).parse::<std::net::SocketAddr>() {
        Ok(address) => address.ip().to_string(),
        Err(_) => text(&node["Status"]["Addr"]).into(),
    }
}

async fn prepare(manager: &Manager, host: &str, access: &Access) -> Result<Node> {
    let (mut remote, platform) = access.connect(host).await?;
    let action = match serde_json::from_value(remote.ask(Request::Inspect).await?)? {
        Installed::Current => Action::Nothing,
        Installed::Program => Action::ReplaceProgram,
        Installed::Package { format } => Action::InstallPackage {
            file: platform.package(&format)?,
            format,
        },
    };
    let own = remote.membership().await?;
    ensure!(
        own["LocalNodeState"] != "locked",
        "it is locked: run docker swarm unlock on it"
    );
    let listed = manager.node(text(&own["NodeID"])).await?;
    Ok(Node {
        remote,
        listed,
        action,
    })
}

/// A restart must not cost the quorum that a failed manager has already weakened.
async fn check_managers(manager: &Manager) -> Result<()> {
    for node in manager.list("/nodes").await? {
        let status = &node["ManagerStatus"];
        ensure!(
            !status.is_object() || status["Reachability"] == "reachable",
            "the manager {} is unreachable: bring it back or demote it first",
            address(&node)
        );
    }
    Ok(())
}
