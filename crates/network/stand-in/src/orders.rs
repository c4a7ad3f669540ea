//! The daemon's message to the process.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use peers::LocalEndpoints;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Orders<R> {
    pub role: R,
    /// How long the daemon may be away.
    pub grace: Duration,
    pub endpoints: LocalEndpoints,
    /// The network namespace of each endpoint, by the endpoint's id.
    pub namespaces: BTreeMap<String, PathBuf>,
    pub exec_root: PathBuf,
    /// The keys of encrypted networks, for the follower.
    pub tunnel_keys: serde_json::Value,
}
