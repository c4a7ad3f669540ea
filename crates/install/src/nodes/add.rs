//! `pontoon node add`.
//!
//! A host joins as a paused worker. So it has neither tasks nor a vote until its network is known to
//! work, and can be taken out again without harm.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use engine_types::pontoon::JoinToken;
use engine_types::swarm::{self, Node, Peer};
use engine_types::{from_reply, system};
use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use swarm_node::{PathListing, Phase};

use super::logins::Login;
use super::manager::{Manager, wait};
use super::remote::{Access, Remote};
use super::terminal::{check_interrupt, report};
use super::{closed_ports, context};
use crate::host::check_nodes;
use crate::protocol::{ApiCall, Request};

const AT_ONCE: usize = 32;
const LISTEN: &str = "0.0.0.0:2377";
/// Clocks that differ by more make certificates and logs misleading.
const MAX_SKEW_SECONDS: i64 = 60;
const LEAVE: &str = "run docker swarm leave there, with --force on a former manager. Without Pontoon on it, first run pontoon install";
const BEHIND_NAT: &str = "behind NAT, first run pontoon swarm anywhere on";

pub struct Add {
    pub hosts: Vec<String>,
    /// Without a manager, the first host starts a swarm.
    pub manager: Option<String>,
    pub as_managers: bool,
    /// Switches the tunnel of a new swarm on.
    pub anywhere: bool,
    /// If this is empty, each host chooses.
    pub advertise_addr: String,
    pub timeout: Duration,
}

/// The swarm as it was before the command.
struct Swarm<'a> {
    manager: &'a Manager,
    nodes: Vec<Node>,
    has_ingress: bool,
    /// The host names of its nodes, and of the hosts that have been looked at.
    names: tokio::sync::Mutex<BTreeSet<String>>,
}

impl Swarm<'_> {
    /// Whether a worker still takes itself for a node, by the swarm's section of its `docker info`. A swarm that was restored from
    /// this one's backup has the same managers at other addresses.
    fn has_removed(&self, own: &swarm::Info) -> bool {
        let mut managers = own.remote_managers.iter().flatten();
        let is_ours = |manager: &Peer| {
            self.nodes.iter().any(|node| {
                node.id == manager.node_id && node.manager_addr() == Some(manager.addr.as_str())
            })
        };
        !own.control_available && !self.had(&own.node_id) && managers.any(is_ours)
    }

    fn had(&self, id: &str) -> bool {
        self.nodes.iter().any(|node| node.id == id)
    }
}

impl Add {
    pub async fn run(&self, access: &Access) -> Result<()> {
        let (manager, hosts) = match &self.manager {
            Some(manager) => (Manager::open(manager, access).await?, &self.hosts[..]),
            None => {
                let (first, others) = self.hosts.split_first().context("name a host")?;
                (
                    self.start_swarm(first, access)
                        .await
                        .context(first.clone())?,
                    others,
                )
            }
        };
        let mut result = self.add_all(&manager, hosts, access).await;
        if result.is_ok() && self.manager.is_none() {
            result = say_next_command(&manager, &self.hosts[0], access).await;
        }
        manager.close().await;
        result
    }

    async fn start_swarm(&self, host: &str, access: &Access) -> Result<Manager> {
        let (mut remote, _) = access.connect(host).await?;
        let start = async {
            check_interrupt()?;
            remote.ask(Request::Install).await?;
            check_interrupt()?;
            if remote.membership().await?.local_node_state == "inactive" {
                report(host, "start a swarm");
                self.init(&mut remote, access)
                    .await
                    .context("cannot start a swarm (--advertise-addr chooses its address)")?;
            }
            ensure!(
                remote.membership().await?.control_available,
                "it is in a swarm already, and no manager of it: {LEAVE}"
            );
            if self.anywhere {
                report(host, "switch pontoon swarm anywhere on");
                remote
                    .ask(Request::Api(ApiCall::new("POST", "/pontoon/anywhere/on")))
                    .await?;
            }
            remote.ask(Request::Keep).await
        };
        if let Err(error) = start.await {
            undo(&mut remote).await;
            remote.close().await;
            return Err(error);
        }
        remember(&mut remote, access).await;
        report(host, "ready, as a manager");
        Ok(Manager::Ssh(Box::new(remote.into())))
    }

    /// A daemon does not choose among several addresses. The one that the user has typed is taken then.
    async fn init(&self, remote: &mut Remote, access: &Access) -> Result<Value> {
        let init = |address: &str| {
            Request::JoinSwarm(ApiCall::post(
                "/swarm/init",
                &json!({"ListenAddr": LISTEN, "AdvertiseAddr": address}),
            ))
        };
        let started = remote.ask(init(&self.advertise_addr)).await;
        if started.is_err()
            && self.advertise_addr.is_empty()
            && let Some(typed) = context::typed_address(&remote.name, &access.ssh_arguments).await
            && remote.ask(Request::HasAddress(typed)).await? == true
        {
            report(&remote.name, &format!("advertise {typed}"));
            return remote.ask(init(&typed.to_string())).await;
        }
        started
    }

    async fn add_all(&self, manager: &Manager, hosts: &[String], access: &Access) -> Result<()> {
        let advice =
            "run this on a manager, name one with -H ssh://USER@HOST, or start a swarm with --init";
        if let Err(error) = manager.membership().await {
            bail!("{error:#}: {advice}");
        }

        let nodes = manager.nodes().await?;
        check_nodes(&nodes).context("no host was added")?;
        let names = BTreeSet::from_iter(nodes.iter().map(|node| node.description.hostname.clone()));
        let swarm = Swarm {
            manager,
            nodes,
            names: names.into(),
            has_ingress: manager.has_ingress().await?,
        };
        let outcomes = stream::iter(hosts)
            .map(async |host| (host, self.add_or_undo(&swarm, host, access).await));
        let outcomes: Vec<_> = outcomes.buffer_unordered(AT_ONCE).collect().await;
        let mut failed = Vec::new();
        for (host, outcome) in outcomes {
            if let Err(error) = outcome {
                report(host, &format!("failed: {error:#}"));
                failed.push(host.as_str());
            }
        }
        ensure!(failed.is_empty(), "not added: {}", failed.join(", "));
        Ok(())
    }

    async fn add_or_undo(&self, swarm: &Swarm<'_>, host: &str, access: &Access) -> Result<()> {
        let (mut remote, _) = access.connect(host).await?;
        let mut new_id = None;
        let result = self.add(swarm, &mut remote, &mut new_id).await;
        if result.is_ok() {
            remember(&mut remote, access).await;
        } else {
            if let Some(id) = new_id {
                if let Err(error) = remove_node(swarm.manager, &mut remote, &id).await {
                    report(host, &format!("node {id} stays in the swarm: {error:#}"));
                }
            } else {
                undo(&mut remote).await;
            }
        }
        remote.close().await;
        result
    }

    /// Sets `new_id` as soon as the host has joined.
    async fn add(
        &self,
        swarm: &Swarm<'_>,
        remote: &mut Remote,
        new_id: &mut Option<String>,
    ) -> Result<()> {
        check_interrupt()?;
        remote.ask(Request::Install).await?;
        check_interrupt()?;
        let mut before = remote.membership().await?;
        if swarm.has_removed(&before) {
            report(&remote.name, "leave the swarm, which has removed this node");
            remote
                .ask(Request::Api(ApiCall::new("POST", "/swarm/leave")))
                .await?;
            before = remote.membership().await?;
        }
        if before.local_node_state == "inactive" {
            compare_with_swarm(swarm, remote).await?;
            let joined = self.join(swarm.manager, remote).await;
            let after = remote.membership().await?;
            let id = &after.node_id;
            if !id.is_empty() && !swarm.had(id) {
                *new_id = Some(id.clone());
            }
            // A node whose tunnel does not work yet has joined, and is checked below over the ingress network.
            if joined.is_err() && (after.local_node_state != "active" || !swarm.has_ingress) {
                closed_ports::name(swarm.manager, remote, self.as_managers).await;
                return joined;
            }
        } else if !swarm.had(&before.node_id) {
            let state = &before.local_node_state;
            bail!(
                "it is in another swarm, or was removed from this one (its state is {state}): {LEAVE}"
            );
        }
        let id = new_id.as_deref().unwrap_or(&before.node_id);
        if let Err(error) = self.check_overlay(swarm, remote, id).await {
            closed_ports::name(swarm.manager, remote, self.as_managers).await;
            return Err(error);
        }

        // From here on, a broken connection must not make the host leave: it may have a vote or tasks.
        remote.ask(Request::Keep).await?;
        if self.as_managers {
            self.promote(swarm.manager, &remote.name, id).await?;
        }
        let spec = swarm.manager.node(id).await?.spec;
        if new_id.is_some() {
            swarm.manager.set(id, "Availability", "active").await?;
        } else if spec.availability != "active" {
            report(
                &remote.name,
                &format!(
                    "warning: it gets no tasks until you run docker node update --availability active {id}"
                ),
            );
        }
        report(&remote.name, &format!("ready, as a {}", spec.role));
        Ok(())
    }

    async fn join(&self, manager: &Manager, remote: &mut Remote) -> Result<()> {
        report(&remote.name, "join the swarm");
        let nodes = manager.nodes().await?;
        let reachable = nodes.iter().filter(|node| node.is_reachable_manager());
        let addresses = Vec::from_iter(reachable.filter_map(Node::manager_addr));
        let reply = manager
            .ask(ApiCall::new(
                "POST",
                "/pontoon/join-tokens?role=worker&seconds=300&uses=1",
            ))
            .await?;
        let token: JoinToken = from_reply(&reply)?;
        let join = json!({
            "ListenAddr": LISTEN, "AdvertiseAddr": self.advertise_addr, "RemoteAddrs": addresses,
            "JoinToken": token.token, "Availability": "pause",
        });
        let joined = remote
            .ask(Request::JoinSwarm(ApiCall::post("/swarm/join", &join)))
            .await;
        if joined.is_err() {
            // A token that was used is gone already.
            let path = format!("/pontoon/join-tokens/remove?id={}", token.id);
            let _ = manager.ask(ApiCall::new("POST", &path)).await;
        }
        joined
            .map(drop)
            .with_context(|| format!("cannot join the swarm at {}", addresses.join(" or ")))
    }

    /// Waits for an answer from one of the earlier nodes. New nodes may reach only each other.
    async fn check_overlay(&self, swarm: &Swarm<'_>, remote: &mut Remote, id: &str) -> Result<()> {
        if !swarm.has_ingress {
            report(
                &remote.name,
                "warning: overlays are not checked, because the swarm has no ingress network",
            );
            return Ok(());
        }
        if swarm.nodes.iter().all(|node| node.id == id) {
            return Ok(());
        }
        let own = remote.membership().await?;
        let address = &own.node_addr;
        report(&remote.name, "send a packet across an overlay");
        if swarm.manager.anywhere().await?.phase == Phase::On {
            return wait(self.timeout, async || check_tunnel(swarm, remote).await).await;
        }
        wait(self.timeout, async || {
            let mut tunnels = remote.try_tunnels().await?;
            let mut new = swarm.manager.nodes().await?;
            new.retain(|node| !swarm.had(&node.id));
            tunnels.retain(|tunnel| new.iter().all(|node| node.status.addr != tunnel.address));
            ensure!(!tunnels.is_empty(), "gossip names no other node: open port 7946 between the nodes, for TCP and UDP");
            ensure!(
                tunnels.iter().any(|tunnel| tunnel.answers),
                "no packet crosses an overlay: open the data path port, 4789/udp by default, between the nodes"
            );
            Ok(())
        })
        .await.with_context(|| format!("it advertises {address} (see --advertise-addr; {BEHIND_NAT})"))
    }

    async fn promote(&self, manager: &Manager, host: &str, id: &str) -> Result<()> {
        if manager.node(id).await?.spec.role == "manager" {
            return Ok(());
        }
        report(host, "become a manager");
        manager.set(id, "Role", "manager").await?;
        let promoted = wait(self.timeout, async || {
            ensure!(
                manager.node(id).await?.is_reachable_manager(),
                "the managers do not reach it: open its port 2377 for TCP"
            );
            Ok(())
        })
        .await;
        if promoted.is_err() {
            manager.set(id, "Role", "worker").await?;
        }
        promoted
    }
}

/// Fails unless an earlier node answers across an overlay, while `pontoon swarm anywhere` is on.
async fn check_tunnel(swarm: &Swarm<'_>, remote: &mut Remote) -> Result<()> {
    let tunnels = remote.try_tunnels().await?;
    let [own]: [PathListing; 1] = remote.get("/pontoon/paths").await?;
    let error = &own.error;
    ensure!(error.is_empty(), "its tunnel does not work: {error}");
    let answers = |to: &str| {
        tunnels
            .iter()
            .any(|tunnel| tunnel.answers && tunnel.address == to)
    };
    let mut paths = own.paths.iter();
    ensure!(
        paths.any(|path| swarm.had(&path.id) && answers(&path.address)),
        "no packet crosses an overlay: open {}/udp and {}/tcp on the managers",
        own.switch.port,
        own.switch.tcp_port
    );
    Ok(())
}

/// Warns of a host name that is taken, and of a wrong clock.
async fn compare_with_swarm(swarm: &Swarm<'_>, remote: &mut Remote) -> Result<()> {
    let theirs: system::Info = swarm.manager.get("/info").await?;
    let own: system::Info = remote.get("/info").await?;
    let name = &own.name;
    if !swarm.names.lock().await.insert(name.clone()) {
        report(
            &remote.name,
            &format!(
                "warning: another node has the host name {name} too: change it with hostnamectl set-hostname"
            ),
        );
    }
    let seconds = |info: &system::Info| info.system_time.parse().map(jiff::Timestamp::as_second);
    let skew = (seconds(&own)? - seconds(&theirs)?).abs();
    if skew > MAX_SKEW_SECONDS {
        report(
            &remote.name,
            &format!(
                "warning: its clock differs from the manager's by {skew} s: run timedatectl set-ntp true on both"
            ),
        );
    }
    Ok(())
}

async fn remember(remote: &mut Remote, access: &Access) {
    let id = remote.membership().await.map(|own| own.node_id);
    remember_login(remote, id, access);
}

/// `id` is that of the host in its swarm or mesh.
pub fn remember_login(remote: &Remote, id: Result<String>, access: &Access) {
    let login = Login::with_options(&remote.name, &access.ssh_arguments);
    if let Err(error) = id.and_then(|id| login.save(&id)) {
        report(
            &remote.name,
            &format!("warning: an upgrade will not remember this login: {error:#}"),
        );
    }
}

async fn say_next_command(manager: &Manager, host: &str, access: &Access) -> Result<()> {
    let info: system::Info = manager.get("/info").await?;
    let flag = context::create(&info.name, host, &access.ssh_arguments).await;
    if !access.ssh_arguments.is_empty() {
        report(
            "pontoon",
            "docker takes the options of ssh from ~/.ssh/config: put yours there",
        );
    }
    report(
        "pontoon",
        &format!("the swarm is ready. Next: docker {flag} stack deploy -c compose.yml app"),
    );
    Ok(())
}

pub async fn undo(remote: &mut Remote) {
    if let Err(error) = remote.ask(Request::Undo).await {
        report(
            &remote.name,
            &format!("cannot confirm that the changes are taken back: {error:#}"),
        );
    }
}

/// The managers refuse to remove a node that still has a vote, so that goes first.
async fn remove_node(manager: &Manager, remote: &mut Remote, id: &str) -> Result<()> {
    report(&remote.name, "undo: leave the swarm");
    manager.forget(id).await?;
    undo(remote).await;
    Ok(())
}
