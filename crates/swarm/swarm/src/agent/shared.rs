//! What the agent's session and the rest of the agent share.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use swarm_wire::pb;
use tokio::sync::watch;
use tonic::transport::Channel;

use super::remotes::Remotes;
use super::renewal::Renewal;
use super::reporter::Reporter;
use super::worker::Worker;
use crate::ca::Identity;

/// The manager on this host. Its advertised address may belong to a router (NAT, an elastic IP) and be unreachable from the host.
#[derive(Clone, Debug)]
pub struct OwnManager {
    /// `host:2377`, as other nodes know it.
    pub advertised: String,
    /// Where it listens on this host.
    pub local: SocketAddr,
}

/// What the node knows about its swarm, for `docker info` and to start gossip.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// A session is open, and the executor has the contents of its first message.
    pub connected: bool,
    pub node: Option<pb::Node>,
    pub managers: Vec<pb::Peer>,
    pub error: String,
}

pub(super) struct Shared {
    pub identity: Identity,
    pub own_manager: Mutex<Option<OwnManager>>,
    pub worker: Arc<Worker>,
    pub status: watch::Sender<Status>,
    /// The channel to the manager of the open session.
    pub channel: watch::Sender<Option<Channel>>,
    pub remotes: Mutex<Remotes>,
    /// Subsystem and Lamport time of the keys that the executor has.
    pub key_times: tokio::sync::Mutex<BTreeSet<(String, u64)>>,
    pub renewal: Renewal,
}

impl Shared {
    pub fn remotes(&self) -> MutexGuard<'_, Remotes> {
        self.remotes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn own_manager(&self) -> MutexGuard<'_, Option<OwnManager>> {
        self.own_manager
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub fn reporter(&self) -> &Reporter {
        &self.worker.reporter
    }

    /// Returns the address to connect to for the manager that advertises `addr`.
    pub fn dial_address(&self, addr: &str) -> String {
        let own = self.own_manager();
        match own.as_ref().filter(|own| own.advertised == addr) {
            Some(own) => own.local.to_string(),
            None => addr.to_owned(),
        }
    }

    /// Stores the contents of a session message.
    pub fn update_status(&self, managers: Vec<pb::Peer>, node: Option<&pb::Node>) {
        self.status.send_modify(|status| {
            status.managers = managers;
            let Some(node) = node else {
                return;
            };
            status.node = Some(node.clone());
            status.error.clear();
        });
    }

    pub fn disconnected(&self, error: String) {
        self.status.send_modify(|status| {
            status.connected = false;
            status.error = error;
        });
    }
}
