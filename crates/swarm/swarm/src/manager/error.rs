use std::net::SocketAddr;
use std::sync::Arc;

/// Why a manager could not start.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Ca(#[from] crate::ca::Error),
    #[error("{0}")]
    Store(#[from] raft_store::Error),
    #[error("listen on {addr}: {source}")]
    Listen {
        addr: SocketAddr,
        source: Arc<std::io::Error>,
    },
    #[error("{0}")]
    Other(String),
}
