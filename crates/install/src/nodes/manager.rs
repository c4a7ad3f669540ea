//! The manager through which a command sees and changes the swarm.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use encodings::percent;
use engine_types::leaving::Leaving;
use engine_types::pontoon::MoveProgress;
use engine_types::{from_reply, network, swarm, system};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use swarm_node::Switch;
use tokio::sync::Mutex;

use super::logins::{Login, THIS_HOST};
use super::remote::{Access, Remote};
use super::terminal::{check_interrupt, report};
use crate::protocol::{ApiCall, Operation, Request, release};

/// Long enough for the managers to elect a leader.
pub const ELECTION: Duration = Duration::from_secs(30);
const NO_NODE: &str = "it is not a node of this swarm";

/// A node whose spec is sent back, and so must keep the fields of later releases.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct EditableNode {
    #[serde(rename = "ID")]
    id: String,
    version: swarm::Version,
    spec: Map<String, Value>,
}

pub enum Manager {
    Socket(String),
    Ssh(Box<Mutex<Remote>>),
}

impl Manager {
    pub const ADVICE: &str = "run this on a manager, or name one with -H ssh://USER@HOST";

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

    /// Sends a GET request, and decodes the reply.
    pub async fn get<T: Default + DeserializeOwned>(&self, path: &str) -> Result<T> {
        Ok(from_reply(&self.ask(ApiCall::new("GET", path)).await?)?)
    }

    /// Returns the swarm's section of `docker info`, or fails if this is no manager of Pontoon's.
    pub async fn membership(&self) -> Result<swarm::Info> {
        let info: system::Info = self.get("/info").await?;
        ensure!(
            release(&info.server_version).is_some(),
            "that daemon is Docker's"
        );
        ensure!(
            info.swarm.control_available,
            "that daemon is not a swarm manager"
        );
        Ok(info.swarm)
    }

    pub async fn nodes(&self) -> Result<Vec<swarm::Node>> {
        self.get("/nodes").await
    }

    /// Returns the state of `pontoon swarm anywhere`.
    pub async fn anywhere(&self) -> Result<Switch> {
        self.get("/pontoon/anywhere").await
    }

    /// Asks what the swarm would lose with the nodes of these ids. A brief answer leaves out their data.
    pub async fn leaving(&self, ids: &[&str], is_brief: bool) -> Result<Leaving> {
        let mut path = format!("/pontoon/leaving?brief={is_brief}");
        for id in ids {
            path += &format!("&node={}", percent::encode(id));
        }
        let answer = self.ask(ApiCall::new("GET", &path)).await;
        // Only the text of an error passes through ssh.
        if let Err(error) = &answer {
            ensure!(
                !format!("{error:#}").contains("the daemon has no /pontoon/leaving"),
                "the manager is too old to say what a node holds: finish the upgrade first with pontoon node upgrade"
            );
        }
        Ok(serde_json::from_value(answer?)?)
    }

    /// Moves `SERVICE[.SLOT]` with its data, and prints the progress. After an error, closing the manager cancels the move.
    pub async fn move_slot(&self, slot: &str, node_id: &str, is_dry_run: bool) -> Result<()> {
        let path = format!(
            "/pontoon/move?slot={}&to={}&dry-run={is_dry_run}",
            percent::encode(slot),
            percent::encode(node_id)
        );
        match self {
            Self::Socket(host) => {
                let mut operation = Operation::start(host, &path).await?;
                while !report_move(slot, operation.next_line().await?)? {
                    check_interrupt()?;
                }
            }
            Self::Ssh(remote) => {
                let mut remote = remote.lock().await;
                remote.ask(Request::StartOperation(path)).await?;
                loop {
                    let line = remote.ask(Request::NextLine).await?;
                    if report_move(slot, serde_json::from_value(line)?)? {
                        break;
                    }
                    check_interrupt()?;
                }
            }
        }
        Ok(())
    }

    pub async fn has_ingress(&self) -> Result<bool> {
        let networks: Vec<network::Inspect> = self.get("/networks").await?;
        Ok(networks.iter().any(|network| network.ingress))
    }

    /// Searches the listing, because a node's word for its `id` does not belong in a URL.
    pub async fn node(&self, id: &str) -> Result<swarm::Node> {
        let found = self.nodes().await?.into_iter().find(|node| node.id == id);
        found.context(NO_NODE)
    }

    /// A change of managers must not cost the quorum that a failed one has already weakened.
    pub async fn check_quorum(&self) -> Result<()> {
        for node in self.nodes().await? {
            ensure!(
                node.manager_status.is_none() || node.is_reachable_manager(),
                "the manager {} is unreachable: bring it back, or remove it with pontoon node rm",
                address(&node)
            );
        }
        Ok(())
    }

    /// Removes a worker from the swarm's list, if it is still there.
    pub async fn forget(&self, id: &str) -> Result<()> {
        retry(ELECTION, async || {
            if self.nodes().await?.iter().any(|node| node.id == id) {
                self.ask(ApiCall::new("DELETE", &format!("/nodes/{id}?force=1")))
                    .await?;
            }
            Ok(())
        })
        .await
    }

    /// Changes a field of a node's spec.
    pub async fn set(&self, id: &str, field: &str, value: &str) -> Result<()> {
        // The node's version changes with its status.
        retry(ELECTION, async || {
            let nodes: Vec<EditableNode> = self.get("/nodes").await?;
            let found = nodes.into_iter().find(|node| node.id == id);
            let node = found.context(NO_NODE)?;
            let mut spec = node.spec;
            spec.insert(field.into(), value.into());
            let path = format!("/nodes/{id}/update?version={}", node.version.index);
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

/// Prints a line of a move's progress, and returns whether the move is done.
fn report_move(slot: &str, line: Option<String>) -> Result<bool> {
    let Some(line) = line else {
        return Ok(false);
    };
    let progress: MoveProgress = serde_json::from_str(&line)?;
    ensure!(progress.error.is_empty(), "{}", progress.error);
    report(slot, &progress.status);
    Ok(progress.is_done)
}

/// A manager's status may have the address 0.0.0.0.
pub fn address(node: &swarm::Node) -> String {
    let advertised = node.manager_addr().unwrap_or_default();
    match advertised.parse::<std::net::SocketAddr>() {
        Ok(address) => address.ip().to_string(),
        Err(_) => node.status.addr.clone(),
    }
}

/// Returns the way to a node that is named as in `docker node ls`. A host name without a remembered login is left to ssh.
pub fn node_login(name: &str, nodes: &[swarm::Node]) -> Result<Option<Login>> {
    // A shorter start of a node's id could be the name of a host.
    let has_id = |node: &&swarm::Node| name.len() >= 12 && node.id.starts_with(name);
    if let Some(node) = nodes.iter().find(has_id) {
        let saved = Login::load(&node.id)?;
        return Ok(Some(saved.unwrap_or_else(|| Login::at(&address(node)))));
    }
    let has_name = |node: &&swarm::Node| node.description.hostname == name;
    match Vec::from_iter(nodes.iter().filter(has_name))[..] {
        [node] => Login::load(&node.id),
        _ => Ok(None),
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
