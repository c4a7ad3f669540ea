//! `GET /pontoon/overview`: the present state of a swarm's nodes and services. Only a manager has one, and others answer `null`.

use serde::Serialize;

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Overview {
    pub nodes: Vec<Node>,
    pub services: Vec<Service>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Node {
    /// The host name, or the id if another node has that name.
    pub name: String,
    pub address: String,
    /// As `docker node ls` shows them, in lower case.
    pub state: String,
    pub availability: String,
    /// Why the node gives no reports, if that is known.
    pub problem: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Service {
    pub name: String,
    pub stack: String,
    pub networks: Vec<String>,
    /// Its virtual addresses. Nodes forget them while it has no tasks.
    pub addresses: Vec<String>,
    /// Seconds since 1970.
    pub created: i64,
    /// The numbers of `docker service ls`.
    pub running: u64,
    pub wanted: u64,
    pub is_job: bool,
    /// At most one of each kind, the most serious first.
    pub conditions: Vec<Condition>,
}

/// Something about a service that an operator should know now.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Condition {
    pub kind: Kind,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Kind {
    #[serde(rename = "failed deploy")]
    FailedDeploy,
    #[serde(rename = "failed job")]
    FailedJob,
    #[serde(rename = "failing")]
    Failing,
    #[serde(rename = "moving")]
    Moving,
    #[serde(rename = "waiting")]
    Waiting,
    #[serde(rename = "finished")]
    Finished,
}
