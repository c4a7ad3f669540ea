//! Manages the process that serves published ports, from the daemon's side.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;

use async_trait::async_trait;
use cnm::{PortRelay, RelayedPort};
use engine_types::Error;
use sidecar::Supervisor;

/// Sends the process its ports. When this is dropped, the process keeps running.
#[derive(Debug)]
pub struct PortSupervisor(Supervisor<BTreeSet<RelayedPort>, ()>);

impl PortSupervisor {
    /// `socket` is the path of the process's control socket. `arguments` start this program as the port process.
    pub fn start(socket: PathBuf, arguments: Vec<OsString>) -> Self {
        Self(Supervisor::start("published ports", socket, arguments))
    }
}

#[async_trait]
impl PortRelay for PortSupervisor {
    async fn serve(&self, ports: BTreeSet<RelayedPort>) -> engine_types::Result<()> {
        let served = self.0.configure(ports).await;
        served.map_err(|error| Error::system(format!("cannot serve published ports: {error:#}")))
    }
}
