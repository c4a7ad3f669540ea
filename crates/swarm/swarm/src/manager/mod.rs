//! A manager: a replica of the swarm's objects and the gRPC server on port 2377.
//!
//! ```text
//!  nodes ──TLS──► server ──► Health, Raft, Watch                                         (every manager)
//!                    └─────► leadership ──► Leader: all other services, and the work in the background
//!  control() ────────────────────┘    └───► the manager that leads, by way of `peers`
//!  read()    ──► store ◄──── Raft ────► peers: the other managers
//! ```
//!
//! Every manager takes every call. What only the leader can answer is sent on to it, with the name of the caller, and the answer
//! comes back the same way, streams included. Docker's managers do the same, so both kinds can be mixed.

mod connections;
mod control_client;
mod error;
mod forwarded;
mod gate;
mod health;
mod image_service;
mod ipv6_port;
mod joining;
mod leadership;
mod locking;
mod moved;
mod new_cluster;
mod open_store;
mod raft_service;
mod server;
mod succession;
#[cfg(test)]
mod tests;
mod watch_service;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use raft_store::{External, Start, State, Store, Tx};
use swarm_wire::pb;
use swarm_wire::pb::logs_client::LogsClient;
use swarm_wire::pb::readiness_client::ReadinessClient;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Status, Streaming};
use tracing::{error, info, warn};

use self::leadership::{Leadership, request_status};
use self::server::Server;
use crate::ca::{Identity, request};
use crate::engine_stream::{self, Engines};
use crate::homes;
use crate::leader::Leader;
use crate::pass::Pass;
use crate::replica::grpc_store::ClusterStore;
use crate::replica::peers::Peers;

pub use self::control_client::ControlClient;
pub use self::error::Error;
pub use self::image_service::ImageSource;
pub use self::new_cluster::Init;
pub use crate::replica::config::Config;

/// How long a manager that leads from the start may need until it answers.
const START: Duration = Duration::from_secs(30);
/// Pause before the leader's work is started again after a failure.
const RETRY: Duration = Duration::from_secs(1);
/// How long another manager may take to become the leader before this one stops.
const HAND_OVER: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct Manager(Arc<Inner>);

struct Inner {
    cluster: ClusterStore,
    listen: SocketAddr,
    external: Option<External>,
    images: image_service::SourceSlot,
    peers: Peers,
    leadership: Leadership,
    stop: CancellationToken,
    tasks: TaskTracker,
    engines: Engines,
    /// `None` once stopped.
    server: Mutex<Option<Server>>,
}

impl Manager {
    /// Creates a swarm and starts its first manager. On failure nothing is left in the directory.
    pub async fn init(mut config: Config, init: Init) -> Result<(Self, Identity), Error> {
        let listener = bind(&mut config).await?;
        if Identity::load(&config.dir)?.is_some() || config.dir.join("raft").exists() {
            let dir = config.dir.display();
            return Err(Error::Other(format!(
                "{dir}: this node is part of a swarm already; leave it first"
            )));
        }
        let started = async {
            let identity = new_cluster::create(&config, &init).await?;
            let manager = Self::start(listener, &config, &identity, Start::Again).await?;
            Ok((manager, identity))
        };
        let started = started.await;
        if started.is_err() {
            for part in ["raft", "certificates"] {
                let _ = disk::remove_dir_all(&config.dir.join(part));
            }
        }
        started
    }

    /// Starts this node's manager again.
    pub async fn restart(mut config: Config, identity: Identity) -> Result<Self, Error> {
        if !config.dir.join("raft").exists() {
            let dir = config.dir.display();
            return Err(Error::Other(format!(
                "{dir}: the managers' store is missing: demote this node and remove it on another manager, then let it leave with --force and join again"
            )));
        }
        let listener = bind(&mut config).await?;
        Self::start(listener, &config, &identity, Start::Again).await
    }

    /// Starts the only manager of a swarm that has lost its other managers for good. It keeps everything that this one has stored.
    pub async fn restart_alone(mut config: Config, identity: Identity) -> Result<Self, Error> {
        let listener = bind(&mut config).await?;
        let alone = Start::Alone {
            addr: config.advertise.to_string(),
        };
        Self::start(listener, &config, &identity, alone).await
    }

    /// Becomes a further manager of the swarm: this node has just got a manager's certificate. `managers` are the others'
    /// addresses.
    pub async fn join(
        mut config: Config,
        identity: Identity,
        managers: &[String],
    ) -> Result<Self, Error> {
        let listener = bind(&mut config).await?;
        let (listener, joined) = joining::join(listener, &config, &identity, managers).await?;
        // From an earlier time as a manager: this one has another id.
        let _ = disk::remove_dir_all(&config.dir.join("raft"));
        Self::start(listener, &config, &identity, Start::Joined(joined)).await
    }

    async fn start(
        listener: TcpListener,
        config: &Config,
        identity: &Identity,
        start: Start,
    ) -> Result<Self, Error> {
        let may_be_restored = matches!(start, Start::Alone { .. });
        let (store, messages) = open_store::open(config, identity, start).await?;
        let cluster = ClusterStore {
            store: store.clone(),
            cluster_id: identity.cluster_id.clone(),
        };
        if let Err(error) = check_store(&cluster.view(), identity) {
            store.close().await;
            return Err(error);
        }
        let await_nodes = |tx: &mut Tx| Pass::once(tx, SystemTime::now(), homes::await_nodes);
        if may_be_restored && let Err(error) = store.update(await_nodes).await {
            store.close().await;
            return Err(error.into());
        }
        let peers = Peers::new(identity.clone(), store.clone(), config.dir.clone());
        let stop = CancellationToken::new();
        let leadership = Leadership::new(store.clone(), peers.clone(), identity, stop.clone());
        let images = image_service::SourceSlot::default();
        let server = Server::start(listener, identity, &cluster, &images, leadership.clone());
        let manager = Self(Arc::new(Inner {
            cluster: cluster.clone(),
            listen: config.listen,
            external: config.external.clone(),
            images,
            peers: peers.clone(),
            leadership: leadership.clone(),
            stop: stop.clone(),
            tasks: TaskTracker::new(),
            engines: server.engines.clone(),
            server: Mutex::new(Some(server)),
        }));
        let tasks = &manager.0.tasks;
        tasks.spawn(boxed::future(peers.clone().run(messages, stop.clone())));
        tasks.spawn(boxed::future(locking::run(
            cluster.clone(),
            identity.clone(),
            stop.clone(),
        )));
        let succession = succession::run(store.clone(), identity.clone());
        tasks.spawn(boxed::future(
            stop.clone().run_until_cancelled_owned(succession),
        ));
        let moved = moved::run(store.clone(), identity.clone(), config.advertise);
        tasks.spawn(boxed::future(stop.clone().run_until_cancelled_owned(moved)));
        let following = follow_elections(
            cluster,
            identity.clone(),
            peers,
            leadership.clone(),
            config.clone(),
        );
        tasks.spawn(boxed::future(
            stop.clone().run_until_cancelled_owned(following),
        ));
        if store.status().borrow().leads && timeout(START, leadership.wait()).await.is_err() {
            manager.stop().await;
            return Err(Error::Other(
                "the manager does not become the leader".into(),
            ));
        }
        if store.status().borrow().leads && identity.has_expired() {
            // The swarm's only manager was switched off for long: no other one could renew its certificate.
            let root_pem = identity.live.get().root_pem.clone();
            let renewed = request::renew(identity, leadership.client(), &root_pem).await;
            if let Err(error) = renewed {
                manager.stop().await;
                return Err(error.into());
            }
        }
        info!(addr = %config.listen, node.id = identity.node_id, "manager is listening");
        Ok(manager)
    }

    fn server(&self) -> MutexGuard<'_, Option<Server>> {
        self.0.server.lock()
    }

    /// Returns the objects as this manager has them now. The last changes may be missing if another one leads.
    pub fn view(&self) -> State {
        self.0.cluster.view()
    }

    /// Returns the objects with every change that any manager has confirmed before.
    pub async fn read(&self) -> Result<State, Status> {
        let read = self.store().read().await;
        read.map_err(|error| request_status(self.store(), error))
    }

    /// Notes that the hosts of these nodes answer while their daemons are away. If this manager
    /// leads, returns what must get no more connections: ids of such nodes, and names of their tasks.
    pub fn note_away_nodes(&self, nodes: &BTreeSet<String>) -> BTreeSet<String> {
        let leader = self.0.leadership.local_leader();
        let to_stop = leader.map(|leader| leader.dispatcher.note_away_nodes(nodes));
        to_stop.unwrap_or_default()
    }

    /// Serves images to the nodes that need them. Only the first call counts.
    pub fn serve_images(&self, source: Arc<dyn ImageSource>) {
        self.0.images.get_or_init(|| source);
    }

    pub fn store(&self) -> &Store {
        &self.0.cluster.store
    }

    /// Returns a client for changes, which the manager that leads makes.
    pub fn control(&self) -> ControlClient {
        ControlClient::new(self.0.leadership.client())
    }

    /// Returns the address it listens on, with the port that was chosen if the configured one was 0.
    pub fn local_addr(&self) -> SocketAddr {
        self.0.listen
    }

    /// Returns log lines of services, tasks and nodes, as for `docker service logs`. An error at the end names logs that are
    /// missing.
    pub async fn subscribe_logs(
        &self,
        selector: pb::LogSelector,
        options: pb::LogSubscriptionOptions,
    ) -> Result<Streaming<pb::SubscribeLogsMessage>, Status> {
        let request = pb::SubscribeLogsRequest {
            selector: Some(selector),
            options: Some(options),
        };
        let mut logs = LogsClient::new(self.0.leadership.client());
        Ok(logs.subscribe_logs(request).await?.into_inner())
    }

    /// Whether a node offers its Engine API to this manager at the moment.
    pub fn has_engine(&self, node_id: &str) -> bool {
        self.0.engines.is_connected(node_id)
    }

    /// Connects to a node's Engine API.
    pub async fn open_engine(&self, node_id: &str) -> std::io::Result<engine_stream::Stream> {
        self.0.engines.open(node_id).await
    }

    /// Returns what [`Executor::readiness`](crate::agent::Executor::readiness) says on a node now. It asks by way of the
    /// leader, so it needs no engine stream.
    pub async fn readiness(&self, node_id: &str) -> Result<Vec<u8>, Status> {
        let request = pb::AskReadinessRequest {
            node_id: node_id.to_owned(),
        };
        let mut leader = ReadinessClient::new(self.0.leadership.client());
        Ok(leader.ask(request).await?.into_inner().json)
    }

    /// Stops everything and closes the store. Returns when the port is free. A leader lets another manager take its place first.
    pub async fn stop(&self) {
        let server = self.server().take();
        let Some(server) = server else {
            return;
        };
        let inner = &self.0;
        // This comes first: Raft's messages still have to be sent.
        self.hand_over().await;
        inner.stop.cancel();
        inner.leadership.end().await;
        server.stop().await;
        inner.tasks.close();
        inner.tasks.wait().await;
        inner.cluster.store.clone().close().await;
    }

    /// Stops, because this node leaves the swarm for good. Once all managers have, nothing of the swarm stays in an external store.
    pub async fn leave(&self) {
        let ClusterStore { store, cluster_id } = &self.0.cluster;
        let status = store.status().borrow().clone();
        self.stop().await;
        let Some(external) = &self.0.external else {
            return;
        };
        let members = status.members.into_keys();
        if let Err(error) = external.leave(cluster_id, status.raft_id, members).await {
            warn!(store = ?external, directory = cluster_id, %error, "the swarm's objects may stay in the external store");
        }
    }

    async fn hand_over(&self) {
        let store = &self.0.cluster.store;
        let mut status = store.status();
        let next = {
            let status = status.borrow();
            let mut others = status.members.keys();
            let next = others.find(|id| self.0.peers.is_reachable(**id));
            next.copied().filter(|_| status.leads)
        };
        if let Some(next) = next {
            store.transfer(next);
            let taken = status.wait_for(|status| !status.leads && status.leader != 0);
            if timeout(HAND_OVER, taken).await.is_err() {
                info!("no other manager has taken the lead: they will elect one");
            }
        }
    }
}

/// Does the leader's work whenever this manager is elected.
async fn follow_elections(
    cluster: ClusterStore,
    identity: Identity,
    peers: Peers,
    leadership: Leadership,
    config: Config,
) {
    let mut status = cluster.store.status();
    // Of the office that is held now.
    let mut term = None;
    loop {
        let elected = {
            let status = status.borrow_and_update();
            status.leads.then_some(status.term)
        };
        if elected != term {
            leadership.end().await;
            term = None;
        }
        let mut failed = false;
        if elected.is_some() && term.is_none() {
            match Leader::start(cluster.clone(), &identity, peers.clone(), &config).await {
                Ok(leader) => {
                    leadership.begin(leader);
                    term = elected;
                }
                Err(raft_store::Error::NotLeader) => {
                    warn!("lost the leadership right after the election");
                    failed = true;
                }
                Err(error) => {
                    error!(%error, "failed to start leading the swarm");
                    failed = true;
                }
            }
        }
        tokio::select! {
            changed = status.changed() => if changed.is_err() {
                return;
            },
            () = sleep(RETRY), if failed => {}
        }
    }
}

/// Binds the port, and fills in the chosen one where the configured one is 0.
async fn bind(config: &mut Config) -> Result<TcpListener, Error> {
    let addr = config.listen;
    let failed = |error| Error::Listen {
        addr,
        source: Arc::new(error),
    };
    let mut bound = TcpListener::bind(addr).await;
    if bound
        .as_ref()
        .is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse)
    {
        // The previous manager's socket stays bound while a child process is between fork and exec.
        sleep(RETRY).await;
        bound = TcpListener::bind(addr).await;
    }
    let listener = bound.map_err(failed)?;
    config.listen = listener.local_addr().map_err(failed)?;
    if config.advertise.port() == 0 {
        config.advertise.set_port(config.listen.port());
    }
    Ok(listener)
}

/// Checks that the store belongs to this node's cluster. That of a manager that has just joined is still empty.
fn check_store(state: &State, identity: &Identity) -> Result<(), Error> {
    if state.clusters.is_empty() {
        return Ok(());
    }
    if !state.clusters.contains_key(&identity.cluster_id) {
        return Err(Error::Other(format!(
            "the managers' store does not belong to cluster {}",
            identity.cluster_id
        )));
    }
    Ok(())
}
