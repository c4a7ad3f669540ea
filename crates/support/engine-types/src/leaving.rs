//! `GET /pontoon/leaving`: what the swarm would lose with some of its nodes.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Leaving {
    /// A sentence for each replica, job or global service that would end without a replacement.
    pub ending: Vec<String>,
    /// The data of services that would stay behind.
    pub data: Vec<LeftData>,
    /// Sentences about other data, which is no reason to refuse.
    pub notices: Vec<String>,
    /// The replicas that have to run on other nodes.
    pub slots: Vec<LeavingSlot>,
}

/// A volume or a folder on a node that leaves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct LeftData {
    /// A sentence that names the data and its services.
    pub text: String,
    /// The `SERVICE[.SLOT]` whose moves take the data along. The list is empty if no move does.
    pub movable: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct LeavingSlot {
    /// `SERVICE.SLOT`.
    pub name: String,
    pub service: String,
    /// It uses a volume or a folder of the nodes that leave.
    pub needs_data: bool,
    pub replacement: Replacement,
}

/// The state of a slot on the nodes that stay.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Replacement {
    #[default]
    Missing,
    /// The task with this id waits for a node.
    Pending(String),
    /// The task with this id runs.
    Running(String),
    /// The last run of a periodic service has succeeded, and a node has its next task ready.
    BetweenRuns,
}
