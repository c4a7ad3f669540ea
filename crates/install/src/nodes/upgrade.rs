//! `pontoon node upgrade` and `set`. Every node is checked before the first one changes.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use engine_types::pontoon::Tunnel;
use engine_types::swarm;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};

use super::action::Action;
use super::logins::Login;
use super::manager::{Manager, address, node_login, wait};
use super::remote::{Access, Remote};
use super::terminal::{check_interrupt, report};
use crate::host::check_nodes;
use crate::protocol::{Request, SettingChanges, release};

const AT_ONCE: usize = 32;
const LOCKED: &str = "it is locked: run docker swarm unlock on it";
const VERSION: &str = env!("CARGO_PKG_VERSION");

pub struct Upgrade {
    /// Without any, all nodes are upgraded.
    pub hosts: Vec<String>,
    /// The nodes get these instead of the program.
    pub settings: Option<SettingChanges>,
    pub manager: String,
    pub timeout: Duration,
}

struct Node {
    remote: Remote,
    /// As the manager lists it.
    listed: swarm::Node,
    action: Action,
}

impl Node {
    fn is_manager(&self) -> bool {
        self.listed.manager_status.is_some()
    }

    fn restarts_a_manager(&self) -> bool {
        self.is_manager() && !matches!(self.action, Action::Nothing(_))
    }

    async fn check_state(&mut self, manager: &Manager) -> Result<()> {
        let own = self.remote.membership().await?;
        let state = &own.local_node_state;
        let error = &own.error;
        ensure!(state != "locked", LOCKED);
        ensure!(
            state == "active" && error.is_empty(),
            "its state is {state} {error}"
        );
        let seen = manager.node(&self.listed.id).await?;
        ensure!(
            seen.status.state == "ready" && listed_release(&seen).as_deref() == Some(VERSION),
            "the managers do not list it as ready with {VERSION}"
        );
        let is_reachable = own.control_available && seen.is_reachable_manager();
        ensure!(
            is_reachable || !self.is_manager(),
            "it is not a reachable manager"
        );
        Ok(())
    }

    async fn check_overlay(&mut self, manager: &Manager, peers: &[Tunnel]) -> Result<()> {
        let tunnels = self.remote.try_tunnels().await?;
        if let Some(lost) = peers.iter().find(|peer| !tunnels.contains(peer)) {
            bail!("it no longer reaches {} across an overlay", lost.address);
        }
        // An earlier run of this command may have cut it off.
        if !tunnels.iter().any(|tunnel| tunnel.answers) && manager.has_ingress().await? {
            let mut ready = manager.nodes().await?;
            ready.retain(|node| node.status.state == "ready");
            ensure!(
                ready.len() < 2,
                "it reaches no other node across an overlay"
            );
        }
        Ok(())
    }
}

fn listed_release(node: &swarm::Node) -> Option<String> {
    release(&node.description.engine.engine_version)
}

/// A host that has left and joined again is listed twice, so the command would log in to it twice.
fn check_former_entries(nodes: &[swarm::Node]) -> Result<()> {
    for node in nodes {
        // Nobody logs in to a node that ran Docker.
        if node.status.state != "down" || listed_release(node).is_none() {
            continue;
        }
        let name = &node.description.hostname;
        let is_successor = |other: &swarm::Node| {
            other.status.state == "ready"
                && other.description.hostname == *name
                && address(other) == address(node)
        };
        ensure!(
            !nodes.iter().any(is_successor),
            "no node was changed, because {name} is listed twice. If it has joined again, run: pontoon node rm {}",
            node.id
        );
    }
    Ok(())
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
        let prepared = stream::iter(&hosts).map(|host| self.prepare(manager, host, access));
        let prepared: Vec<_> = prepared.buffered(AT_ONCE).collect().await;
        for (host, node) in hosts.iter().zip(prepared) {
            match node {
                Ok(node) => nodes.push(node),
                Err(error) => report(&host.host, &format!("failed: {error:#}")),
            }
        }
        ensure!(
            nodes.len() == hosts.len(),
            "no node was changed: fix those that have failed, remove them with pontoon node rm, or name the others"
        );

        let cluster: swarm::ClusterInfo = manager.get("/swarm").await?;
        if cluster.spec.encryption_config.auto_lock_managers
            && nodes.iter().any(Node::restarts_a_manager)
        {
            ensure!(
                self.hosts.len() == 1,
                "no node was changed, because autolock locks a manager that restarts: name the workers, and then one manager at a time"
            );
            report(
                &self.hosts[0],
                "warning: run docker swarm unlock on it after the restart",
            );
        }

        nodes.sort_by_key(|node| (node.is_manager(), node.listed.is_leader()));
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

    async fn hosts(&self, manager: &Manager) -> Result<Vec<Login>> {
        let own = match manager.membership().await {
            Ok(own) => own,
            Err(error) => {
                bail!("{error:#}: {}", Manager::ADVICE)
            }
        };
        let nodes = manager.nodes().await?;
        check_nodes(&nodes).context("no node was changed")?;
        if !self.hosts.is_empty() {
            let login =
                |host: &String| Ok(node_login(host, &nodes)?.unwrap_or_else(|| Login::named(host)));
            return self.hosts.iter().map(login).collect();
        }
        let mut hosts = Vec::new();
        check_former_entries(&nodes)?;
        for node in nodes {
            let is_asked = node.id == own.node_id;
            if listed_release(&node).is_none() {
                report(
                    &address(&node),
                    "left alone, because it does not run Pontoon",
                );
            } else if is_asked && let Some(login) = Login::of_daemon(&self.manager) {
                hosts.push(login);
            } else {
                hosts.push(Login::load(&node.id)?.unwrap_or_else(|| Login::at(&address(&node))));
            }
        }
        Ok(hosts)
    }

    async fn upgrade(&self, manager: &Manager, node: &mut Node) -> Result<()> {
        check_interrupt()?;
        if node.restarts_a_manager() {
            wait(self.timeout, async || manager.check_quorum().await).await?;
        }
        let mut peers = node.remote.try_tunnels().await?;
        peers.retain(|peer| peer.answers);
        let mut result = node.action.apply(&mut node.remote).await;
        if result.is_ok() {
            result = self.wait_until_back(manager, node, &peers).await;
        }
        if let Action::ChangeSettings(_) = node.action {
            if let Err(error) = &result {
                let restored = async {
                    node.remote.ask(Request::Undo).await?;
                    self.wait_until_back(manager, node, &peers).await
                };
                match restored.await {
                    Ok(()) => bail!("{error:#}\nIt runs with its previous settings again"),
                    Err(second) => bail!("{error:#}\nThe undo has failed too: {second:#}"),
                }
            }
            node.remote.ask(Request::Keep).await?;
        }
        result?;
        report(&node.remote.name, &format!("ready, with {VERSION}"));
        Ok(())
    }

    async fn wait_until_back(
        &self,
        manager: &Manager,
        node: &mut Node,
        peers: &[Tunnel],
    ) -> Result<()> {
        let is_back = wait(self.timeout, async || {
            node.check_state(manager).await?;
            node.check_overlay(manager, peers).await
        });
        is_back.await.context("it has not come back")
    }

    async fn prepare(&self, manager: &Manager, login: &Login, access: &Access) -> Result<Node> {
        let (mut remote, platform) = access.connect_as(login).await?;
        let action = match &self.settings {
            Some(changes) => Action::for_settings(&mut remote, changes).await?,
            None => Action::choose(&mut remote, platform).await?,
        };
        let own = remote.membership().await?;
        ensure!(own.local_node_state != "locked", LOCKED);
        let listed = manager.node(&own.node_id).await?;
        Ok(Node {
            remote,
            listed,
            action,
        })
    }
}

#[test]
fn a_former_entry_is_in_the_way_unless_it_ran_docker() {
    let node = |state: &str, version: &str| -> swarm::Node {
        let description =
            serde_json::json!({"Hostname": "h2", "Engine": {"EngineVersion": version}});
        let node = serde_json::json!({"Status": {"State": state}, "Description": description});
        serde_json::from_value(node).unwrap()
    };
    let own = "29.0.0+pontoon.0.6.0";
    assert!(check_former_entries(&[node("down", own), node("ready", own)]).is_err());
    check_former_entries(&[node("down", "29.0.0"), node("ready", own)]).unwrap();
    check_former_entries(&[node("down", own)]).unwrap();
}
