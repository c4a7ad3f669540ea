//! Settings that the daemon hands over at its start.

use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use engine_types::swarm::GenericResource;
use raft_store::External as ExternalStore;

use crate::encryption::Tunnels;
use crate::plugins::Plugins;

#[derive(Clone, Debug)]
pub struct Config {
    /// `<data-root>/swarm`
    pub dir: PathBuf,
    /// `<exec-root>`: the secrets of tasks are mounted below it, on a file system in memory.
    pub exec_root: PathBuf,
    pub default_advertise_addr: Option<String>,
    /// The managers hear of changes.
    pub engine_labels: Arc<ArcSwap<Vec<String>>>,
    /// Generic resources of this node, which services can reserve.
    pub generic_resources: Vec<GenericResource>,
    pub engine_version: String,
    /// That of `docker info`.
    pub engine_id: String,
    /// Where managers keep the swarm's objects, if not themselves.
    pub swarm_store: Option<ExternalStore>,
    /// Takes managers' connections to the Engine API.
    pub engine_api: swarm::engine_stream::Connections,
    /// Whether the managers of other nodes may use it.
    pub manager_access: bool,
    pub tunnels: Tunnels,
    pub plugins: Plugins,
    pub stand_in: stand_in::StandIn,
}
