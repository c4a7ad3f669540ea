//! What handlers call to answer a request.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio_util::sync::CancellationToken;

use crate::cut_streams::CutStreams;
use crate::system::SystemInfo;

/// The parts of the engine behind the API.
#[derive(Clone)]
pub struct Backend {
    pub engine: engine::Engine,
    pub builder: builder::Builder,
    pub networks: cnm::Controller,
    pub cluster: swarm_node::Cluster,
    /// `None` if the daemon was started without `--mesh`.
    pub mesh: Option<mesh::Mesh>,
    /// Replaced when the daemon reloads its settings.
    pub system: Arc<ArcSwap<SystemInfo>>,
    pub authorization: plugin_client::Authorization,
}

/// State that all handlers share.
#[derive(Clone)]
pub struct Api {
    pub backend: Arc<Backend>,
    /// Cancelled when the server stops; ends responses that would go on for ever.
    pub stop: CancellationToken,
    pub cut_streams: CutStreams,
}
