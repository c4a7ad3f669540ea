//! Manages the process from the daemon's side.

use std::ffi::OsString;
use std::path::PathBuf;

use async_trait::async_trait;
use cnm::resolvers::{Names, Resolvers, Served};
use engine_types::{Error, Result};

use crate::update::Update;

/// When this is dropped, the process keeps running.
#[derive(Debug)]
pub struct Supervisor(sidecar::Supervisor<Update, Served>);

impl Supervisor {
    /// `socket` is the path of the process's control socket. `arguments` start this program as that process.
    pub fn start(socket: PathBuf, arguments: Vec<OsString>) -> Self {
        Self(sidecar::Supervisor::with_changes(
            "DNS",
            socket,
            arguments,
            Update::since,
        ))
    }
}

#[async_trait]
impl Resolvers for Supervisor {
    async fn serve(&self, names: Names) -> Result<Served> {
        let served = self.0.configure(Update::all(names)).await;
        served.map_err(|error| Error::system(format!("DNS process: {error:#}")))
    }
}
