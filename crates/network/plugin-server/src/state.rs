//! The networks and endpoints that an engine has requested.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cnm::model::{Endpoint, Network};
use cnm::ports::Ports;
use engine_types::{Error, Result};
use netstate::NetState;
use tokio::sync::{Mutex, MutexGuard};

use super::leases::Leases;
use super::object_dir::ObjectDir;

/// See [`Config::grace`].
const GRACE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct Config {
    /// Directory for networks, address pools and addresses. They survive a reboot.
    pub data: PathBuf,
    /// Directory for endpoints. They survive a restart of the process, but not a reboot.
    pub run: PathBuf,
    /// How long after a restart endpoints without a container and addresses unknown to the engine are kept.
    pub grace: Duration,
    /// Forward packets that are not containers' also if the plugin enabled forwarding.
    pub forward_no_drop: bool,
}

impl Config {
    pub fn new(data: PathBuf, run: PathBuf) -> Self {
        Self {
            data,
            run,
            grace: GRACE,
            forward_no_drop: false,
        }
    }
}

/// Serves one engine. Its calls run one at a time.
pub struct Server {
    pub(super) kernel: NetState,
    pub(super) ports: Ports,
    pub(super) networks: ObjectDir<Network>,
    pub(super) endpoints: ObjectDir<Endpoint>,
    pub(super) state: Mutex<State>,
    pub(super) leases: Arc<Leases>,
}

#[derive(Default)]
pub(super) struct State {
    pub networks: BTreeMap<String, Network>,
    pub endpoints: BTreeMap<String, Endpoint>,
    closed: bool,
}

impl State {
    pub fn network(&self, id: &str) -> Result<&Network> {
        let missing = || Error::not_found(format!("network {id} not found"));
        self.networks.get(id).ok_or_else(missing)
    }
    pub fn endpoint(&self, id: &str) -> Result<&Endpoint> {
        let missing = || Error::not_found(format!("endpoint {id} not found"));
        self.endpoints.get(id).ok_or_else(missing)
    }
    /// Iterates over the endpoints of a network.
    pub fn endpoints_of<'a>(&'a self, network: &'a str) -> impl Iterator<Item = &'a Endpoint> {
        self.endpoints
            .values()
            .filter(move |e| e.network == network)
    }
}

impl Server {
    /// Waits for the running call and refuses further ones.
    pub(super) async fn close(&self) {
        self.state.lock().await.closed = true;
        self.leases.close().await;
    }

    /// Waits for other calls to finish. Fails if the server is stopping.
    pub(super) async fn lock(&self) -> Result<MutexGuard<'_, State>> {
        let state = self.state.lock().await;
        match state.closed {
            true => Err(Error::system("the plugin is stopping")),
            false => Ok(state),
        }
    }
}
