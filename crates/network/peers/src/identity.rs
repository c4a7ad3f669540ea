//! What policies and flows know of an endpoint.

use serde::{Deserialize, Serialize};

/// Hosts announce it only on networks with a policy, or while flows are recorded. Unlike the names, it is there from the
/// container's first packet to its last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Identity {
    pub container: String,
    /// Of a swarm or of Compose, with the stack's or project's name before it; empty for none.
    pub service: String,
    /// The stack or project.
    pub stack: String,
    /// It is a task of a swarm.
    pub is_task: bool,
    /// Its host's name.
    pub node: String,
    /// Hashes of its labels, sorted.
    pub labels: Vec<u64>,
    /// Its packets carry a stamp that proves their sender.
    pub stamps: bool,
    pub protection: Protection,
    /// Its own rules for incoming connections, for a diagnosis on another host. Empty if they are too long.
    pub rules: Option<String>,
}

/// Whether an endpoint has a policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Protection {
    #[default]
    None,
    Audit,
    Enforce,
}
