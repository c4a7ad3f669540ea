//! What the agent's session and the rest of the agent share.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use swarm_wire::pb;
use tokio::sync::watch;
use tonic::transport::Channel;

use super::directory::{Detours, LocalDirectory};
use super::executor::Executor;
use super::remotes::Remotes;
use super::renewal::Renewal;
use super::reporter::Reporter;
use super::worker::Worker;
use crate::anywhere::Directory;
use crate::ca::Identity;
use crate::tls::dial::Route;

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
    /// Further addresses of the managers, by node id. There are none without the tunnel.
    pub(super) detours: BTreeMap<String, Detours>,
    /// Makes the sockets for detours through the tunnel.
    pub(super) executor: Option<Weak<dyn Executor>>,
    pub error: String,
}

impl Status {
    /// Returns the routes to a manager in the order to try them, the advertised address first.
    pub fn routes_to(&self, manager: &pb::Peer) -> Vec<Route> {
        let mut routes = vec![Route::to(&manager.addr)];
        let Some(detours) = self.detours.get(&manager.node_id) else {
            return routes;
        };
        routes.extend(detours.joined_at.map(|addr| Route::to(&addr.to_string())));
        let executor = self.executor.as_ref().and_then(Weak::upgrade);
        if let Some(socket) = executor.and_then(|executor| executor.tunnel_socket()) {
            routes.push(Route {
                addr: detours.in_tunnel.to_string(),
                socket: Some(socket),
            });
        }
        routes
    }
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
    /// The sessions that have failed since one has exchanged all tasks and states.
    pub failed_sessions: AtomicU32,
    /// The addresses in the join command, which no manager may advertise.
    pub join_addrs: Vec<String>,
    pub local_directory: Mutex<LocalDirectory>,
    pub directory: watch::Sender<Arc<Directory>>,
    /// The directory that the executor has. A session may end while the executor takes a new one.
    pub applied_directory: tokio::sync::Mutex<Arc<Directory>>,
}

impl Shared {
    pub fn local_directory(&self) -> MutexGuard<'_, LocalDirectory> {
        self.local_directory.lock()
    }

    /// Whether the swarm runs the tunnel, so that this node may be behind NAT.
    pub fn has_tunnel(&self) -> bool {
        !self.directory.borrow().switch.is_off()
    }

    pub fn update_detours(&self) {
        let directory = self.local_directory();
        self.status.send_if_modified(|status| {
            let ids = status.managers.iter().map(|manager| &manager.node_id);
            let others = ids.filter(|id| **id != self.identity.node_id);
            let detours = others
                .filter_map(|id| Some((id.clone(), directory.detours(id)?)))
                .collect();
            std::mem::replace(&mut status.detours, detours) != status.detours
        });
    }

    pub fn remotes(&self) -> MutexGuard<'_, Remotes> {
        self.remotes.lock()
    }

    pub fn own_manager(&self) -> MutexGuard<'_, Option<OwnManager>> {
        self.own_manager.lock()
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
