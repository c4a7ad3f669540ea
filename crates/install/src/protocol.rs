//! What passes through ssh: one line of JSON for each message. Both ends are of one release.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use engine_types::from_reply;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, Lines};

/// New values by their keys. `None` removes a key.
pub type SettingChanges = BTreeMap<String, Option<Value>>;

#[derive(Serialize, Deserialize)]
pub enum Request {
    Api(ApiCall),
    /// Starts an [`Operation`] with a POST request for this path. The end of the connection cancels it.
    StartOperation(String),
    /// Answered by [`Operation::next_line`].
    NextLine,
    /// Answered by whether the host has a use for the release's runc, which has this digest.
    WantsRunc(String),
    /// Brings that runc, for a later installation or upgrade. Its bytes follow the line.
    Runc {
        length: u64,
    },
    /// Checks the host, and installs Pontoon unless it runs.
    Install,
    /// Answered by whether the host has this address.
    HasAddress(IpAddr),
    /// Answered by the address from which the host sends to this one.
    AddressTowards(IpAddr),
    /// Answered by a [`Closed`].
    Probe(Probe),
    /// A call that makes the host a node.
    JoinSwarm(ApiCall),
    /// Checks that the host can join a mesh. Answered by its [`Membership`], if it has one.
    CheckMesh {
        /// A host without an engine is to get Pontoon's.
        may_install: bool,
    },
    /// Installs the engine, if that check has chosen it.
    InstallForMesh,
    /// Installs the service beside Docker, or changes its or the engine's settings.
    JoinMesh(Membership),
    /// Answered by a [`Returning`], if the host stays out of its mesh.
    CheckAdmission,
    /// Stops these containers, and lets the host back in.
    AdmitToMesh(Vec<String>),
    /// Starts one of them.
    StartContainer(String),
    /// Fails if the host could leave its mesh only by force.
    CheckLeaving,
    /// Removes that service, or those settings.
    LeaveMesh {
        force: bool,
    },
    /// The changes stay when the connection ends.
    Keep,
    /// Takes the changes back.
    Undo,
    /// Answered by the release that the host runs.
    Release,
    /// Answered by an [`Installed`].
    Inspect,
    /// Replaces the installed program.
    Upgrade,
    /// Fails if the daemon could not restart with these settings. Answered by whether they differ from the present ones.
    CheckSettings(SettingChanges),
    /// Writes them, and restarts the daemon.
    ChangeSettings(SettingChanges),
    /// Fails if Pontoon could not be removed.
    CheckRemoval,
    /// Removes Pontoon, or its package. The data root stays.
    Remove,
    /// Installs a package. Its bytes follow the line.
    UpgradePackage {
        format: String,
        length: u64,
    },
}

/// A host that was removed from its mesh, cloned or restored.
#[derive(Default, Serialize, Deserialize)]
pub struct Returning {
    pub reason: String,
    /// Its former id, if the mesh still lists that.
    pub listed_id: Option<String>,
    /// The names of its containers on the mesh's networks.
    pub containers: Vec<String>,
    /// Those that run, or would but for the host's absence.
    pub to_start: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub enum Installed {
    Current,
    Program,
    Package { format: String },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Port {
    Tcp(u16),
    Udp(u16),
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::Tcp(number) => write!(f, "{number}/tcp"),
            Self::Udp(number) => write!(f, "{number}/udp"),
        }
    }
}

/// The settings of a host in a mesh.
#[derive(Clone, Serialize, Deserialize)]
pub struct Membership {
    pub password: String,
    /// The hosts that it connects to.
    pub via: BTreeSet<String>,
}

/// One host's half of a trial of the ports between two hosts.
#[derive(Serialize, Deserialize)]
pub struct Probe {
    pub peer: IpAddr,
    /// The interface of a mesh's tunnel, which only its hosts can send to.
    pub tunnel: Option<String>,
    /// Packets of any source count then.
    pub may_be_behind_nat: bool,
    pub own_ports: Vec<Port>,
    pub peer_ports: Vec<Port>,
}

#[derive(Serialize, Deserialize)]
pub struct Closed {
    pub ports: BTreeSet<Port>,
    /// They open the ports, if the host runs ufw or firewalld.
    pub commands: Vec<String>,
}

/// `login.sh` sends the first three.
#[derive(Serialize, Deserialize)]
pub enum Reply {
    WantsPassword,
    /// The output of `uname -sm`.
    Machine(String),
    WantsProgram,
    Progress(String),
    Done(Value),
    Failed(String),
}

/// A request for the daemon's API.
#[derive(Serialize, Deserialize)]
pub struct ApiCall {
    method: String,
    path: String,
    body: String,
}

impl ApiCall {
    pub fn new(method: &str, path: &str) -> Self {
        Self {
            method: method.into(),
            path: path.into(),
            body: String::new(),
        }
    }

    pub fn post(path: &str, body: &Value) -> Self {
        Self {
            body: body.to_string(),
            ..Self::new("POST", path)
        }
    }

    pub async fn send(self, host: &str) -> Result<Value> {
        let timeout = Duration::from_secs(60);
        let body =
            api_client::ask_with_json(host, &self.method, &self.path, self.body, timeout).await?;
        if body.is_empty() {
            return Ok(Value::Null);
        }
        Ok(serde_json::from_slice(&body)?)
    }
}

/// A request that may take hours, and whose answer has a line for each step. The daemon cancels it when the connection ends.
pub struct Operation(Lines<Box<dyn AsyncBufRead + Send + Sync + Unpin>>);

impl Operation {
    pub async fn start(host: &str, path: &str) -> Result<Self> {
        let answer = api_client::post_and_follow(host, path).await?;
        let answer: Box<dyn AsyncBufRead + Send + Sync + Unpin> = Box::new(answer);
        Ok(Self(answer.lines()))
    }

    /// Returns `None` if no line comes within a second, so that the caller notices Ctrl-C. The end of the answer is an error.
    pub async fn next_line(&mut self) -> Result<Option<String>> {
        const ENDED: &str = "the daemon's answer has ended early";
        match tokio::time::timeout(Duration::from_secs(1), self.0.next_line()).await {
            Ok(line) => Ok(Some(line.context(ENDED)?.context(ENDED)?)),
            Err(_) => Ok(None),
        }
    }
}

/// Sends a request to this host's daemon.
pub async fn ask(call: ApiCall) -> Result<Value> {
    call.send(&api_client::local_daemon()).await
}

/// Sends a GET request to the daemon at `host`, and decodes the reply.
pub async fn get<T: Default + DeserializeOwned>(host: &str, path: &str) -> Result<T> {
    Ok(from_reply(&ApiCall::new("GET", path).send(host).await?)?)
}

/// Returns Pontoon's release from an engine's version, or `None` for Docker.
pub fn release(version: &str) -> Option<String> {
    Some(version.split_once("+pontoon.")?.1.replace('-', "."))
}
