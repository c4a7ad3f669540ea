//! What all operations share: the state, the kernel, the store, and locks.
//!
//! `locks.rs` lists the order of all locks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use engine_types::{Error, Result};
use ipnet::IpNet;
use netstate::{KernelNetwork, Ns, OwnerRows, Row};
use parking_lot::{Mutex, MutexGuard};
use peers::LocalEndpoints;
use tokio::sync::{Notify, OwnedMutexGuard, watch};

use crate::backlog::Backlog;
use crate::config::Config;
use crate::control_plane::ControlPlane;
use crate::desired::move_to_table;
use crate::encrypted_tunnel::EncryptedTunnel;
use crate::events::Events;
use crate::ingress::Ingress;
use crate::locks::{NetworkLock, NetworkLocks, PerId};
use crate::model::{Network, Sandbox, Scope};
use crate::policies::Policies;
use crate::replays::Replays;
use crate::resolver_client::ResolverClient;
use crate::state::State;
use crate::store::{Records, SANDBOXES};
use crate::userland_proxy::{RelayFilter, RelayedPort};

/// The networks of this host. Clones are handles to the same ones.
#[derive(Clone)]
pub struct Controller(pub(crate) Arc<Context>);

/// The progress of putting the host on its networks.
#[derive(Default)]
pub(crate) struct Exposing {
    /// The links that systemd-resolved was told of, by index.
    pub told: BTreeSet<u32>,
    /// When the host was first refused its former address, by the network's id.
    pub refused: BTreeMap<String, tokio::time::Instant>,
}

pub(crate) struct Context {
    pub config: Config,
    pub kernel: Arc<dyn KernelNetwork>,
    pub store: Arc<Records>,
    pub events: Events,
    pub policies: Policies,
    pub replays: Replays,
    /// Removed sandboxes of which plugins have yet to learn, by container. `None` once the daemon has started.
    pub postponed: Mutex<Option<BTreeMap<String, Sandbox>>>,
    pub resolvers: ResolverClient,
    pub ingress: Ingress,
    /// By the scope of the networks that they manage.
    pub control_planes: Mutex<BTreeMap<Scope, Arc<dyn ControlPlane>>>,
    /// This host's endpoints, as announced to other hosts.
    pub local_endpoints: watch::Sender<Arc<LocalEndpoints>>,
    /// Whether the rows of the stored sandboxes are declared. The rows of peers build on them.
    pub is_restored: watch::Sender<bool>,
    /// The tunnel of the encrypted networks.
    pub encrypted_tunnel: watch::Sender<Option<EncryptedTunnel>>,
    /// Per-container locks: changes to one sandbox run one at a time.
    sandbox_locks: PerId<tokio::sync::Mutex<()>>,
    pub network_locks: NetworkLocks,
    /// Held while this host creates `docker_gwbridge`.
    pub creating_gateway_bridge: tokio::sync::Mutex<()>,
    /// Held while the host joins or leaves networks.
    pub exposing: tokio::sync::Mutex<Exposing>,
    /// Held from the check of a new network against the others until it is one of them.
    pub installing: tokio::sync::Mutex<()>,
    /// Networks for which the kernel has refused rows, with the destinations of refused peers.
    pub refused: Backlog<BTreeMap<String, BTreeSet<IpNet>>>,
    /// Networks whose names have changed. Their services and zones are updated together.
    pub changed_names: Backlog<BTreeSet<String>>,
    /// The swarm's nodes, or plugins that have to know them, have changed.
    pub nodes_changed: Arc<Notify>,
    /// A sandbox, the names on a network, or the routes of a self-managed container have changed.
    pub self_managed_changed: Arc<Notify>,
    /// The rows of legacy links that the kernel has. Locked while they change.
    pub link_rows: tokio::sync::Mutex<Vec<Row>>,
    /// The ports that the port relay serves, by container. `None` until it has been told. Locked while they change.
    pub relayed_ports: tokio::sync::Mutex<Option<BTreeMap<String, BTreeSet<RelayedPort>>>>,
    pub relay_filter: Mutex<RelayFilter>,
    /// Whether published ports are behind the host's input rules, for IPv4 and for IPv6.
    pub gates: tokio::sync::Mutex<[bool; 2]>,
    /// Reasons why `--cluster-store` or `--subnet-lease` does not work yet, by flag.
    pub waiting: Mutex<BTreeMap<&'static str, String>>,
    /// How many packets the tunnel devices without a fast path had sent when they were last looked at.
    pub sent_packets: Mutex<BTreeMap<(Ns, String), u64>>,
    state: Arc<Mutex<State>>,
}

impl Drop for Context {
    /// Wakes the background tasks, so that they notice that the context is gone and end.
    fn drop(&mut self) {
        self.changed_names.added.notify_one();
        self.nodes_changed.notify_one();
        self.self_managed_changed.notify_one();
        self.refused.added.notify_one();
        self.policies.needed.notify_one();
    }
}

impl Context {
    pub fn new(
        config: Config,
        resolvers: ResolverClient,
        kernel: Arc<dyn KernelNetwork>,
        store: Arc<Records>,
        events: Events,
        state: State,
    ) -> Self {
        let (local_endpoints, _) = watch::channel(Arc::new(state.local_endpoints()));
        Self {
            policies: Policies::new(config.flows),
            replays: Replays::default(),
            postponed: Mutex::new((!state.sandboxes.is_empty()).then(BTreeMap::new)),
            resolvers,
            ingress: Ingress::new(config.proxy_relay.clone()),
            config,
            kernel,
            store,
            events,
            control_planes: Mutex::default(),
            local_endpoints,
            is_restored: watch::Sender::new(state.sandboxes.is_empty()),
            encrypted_tunnel: watch::Sender::new(None),
            sandbox_locks: PerId::default(),
            network_locks: NetworkLocks::default(),
            creating_gateway_bridge: tokio::sync::Mutex::default(),
            exposing: tokio::sync::Mutex::default(),
            installing: tokio::sync::Mutex::default(),
            refused: Backlog::default(),
            changed_names: Backlog::default(),
            nodes_changed: Arc::default(),
            self_managed_changed: Arc::default(),
            link_rows: tokio::sync::Mutex::default(),
            relayed_ports: tokio::sync::Mutex::default(),
            relay_filter: Mutex::default(),
            gates: tokio::sync::Mutex::default(),
            waiting: Mutex::default(),
            sent_packets: Mutex::default(),
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// A mesh and an external store start before the sandboxes are restored, and must not change them until then.
    pub async fn wait_until_restored(&self) {
        let _ = self.is_restored.subscribe().wait_for(|is| *is).await;
    }

    /// Locks the state. The guard must not be held across an await.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// The control plane that manages networks of this scope.
    pub fn control_plane(&self, scope: Scope) -> Option<Arc<dyn ControlPlane>> {
        self.control_planes.lock().get(&scope).cloned()
    }

    /// The control plane that a network belongs to.
    pub fn control_plane_of(&self, network: &Network) -> Option<Arc<dyn ControlPlane>> {
        if !self.state().is_shared(network) {
            return None;
        }
        self.control_plane(network.scope)
    }

    pub fn control_planes(&self) -> Vec<(Scope, Arc<dyn ControlPlane>)> {
        let planes = self.control_planes.lock();
        let planes = planes.iter().map(|(scope, plane)| (*scope, plane.clone()));
        planes.collect()
    }

    /// Locks a container's sandbox until the guard is dropped.
    pub async fn lock_sandbox(&self, container: &str) -> OwnedMutexGuard<()> {
        self.sandbox_locks.get(container).lock_owned().await
    }

    /// Locks the rows of the on-demand networks among these, in the order of their ids, so that two
    /// sandboxes never wait for each other.
    pub async fn lock_network_rows(&self, networks: &[String]) -> Vec<OwnedMutexGuard<()>> {
        let ids: BTreeSet<_> = networks.iter().collect();
        let locks: Vec<_> = {
            let state = self.state();
            let entries = ids.into_iter().filter_map(|id| state.networks.get(id));
            let on_demand = entries.filter(|entry| state.is_on_demand(&entry.network));
            on_demand.map(|entry| entry.lock.clone()).collect()
        };
        let mut held = Vec::new();
        for lock in locks {
            held.push(lock.lock_owned().await);
        }
        held
    }

    /// Replaces the rows of these owners in the kernel, all or none.
    pub async fn set_rows(&self, mut rows: Vec<OwnerRows>) -> Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        if let Some(table) = self.config.plugin_table {
            move_to_table(rows.iter_mut().flat_map(|(_, rows)| rows), table);
        }
        self.kernel.set_many(rows).await.map_err(Error::system)
    }

    /// Has the rows of a network's services, and of the peers with these destinations, tried again.
    pub fn retry_later(&self, network: &str, destinations: &[IpNet]) {
        self.refused.add(|refused| {
            let waiting = refused.entry(network.to_owned()).or_default();
            waiting.extend(destinations);
        });
    }

    /// Replaces or removes a network on the disk and in memory, or in neither. Fails if the network has been removed, so that a
    /// copy from before the lock cannot bring it back.
    pub async fn commit_network(
        &self,
        network_lock: &NetworkLock,
        network: Option<Network>,
    ) -> Result<()> {
        self.state().network(network_lock.id())?;
        self.write_network(network_lock, network).await
    }

    /// Like [`Self::commit_network`], for a network that this host need not have yet.
    pub async fn commit_new_network(
        &self,
        network_lock: &NetworkLock,
        network: Network,
    ) -> Result<()> {
        self.write_network(network_lock, Some(network)).await
    }

    /// The disk and the memory change in one job of another thread, which ends even if the caller is dropped, and keeps the lock
    /// until then.
    async fn write_network(
        &self,
        network_lock: &NetworkLock,
        network: Option<Network>,
    ) -> Result<()> {
        let store = self.store.clone();
        let state = self.state.clone();
        let network_lock = network_lock.clone();
        let commit = tokio::task::spawn_blocking(move || {
            let stored = store.set_network(&network_lock, network)?;
            let mut state = state.lock();
            state.networks.apply(stored);
            state.refresh_zone(network_lock.id());
            Ok(())
        });
        commit.await.map_err(Error::system)?
    }

    /// Stores a container's sandbox as it is in memory now. The caller holds the sandbox's lock.
    pub fn store_sandbox(&self, container: &str) -> Result<()> {
        let sandbox = self.state().sandboxes.get(container).cloned();
        self.store.set(SANDBOXES, container, sandbox.as_ref())
    }

    /// Returns the file by which side processes find a namespace, also after this process has ended.
    pub fn lasting_netns_path(&self, ns: &Ns) -> PathBuf {
        match ns {
            Ns::Host => "/proc/self/ns/net".into(),
            Ns::Named(_) => self.kernel.netns_path(ns),
        }
    }

    /// Runs `f` inside a network namespace and returns its result.
    pub async fn run_in<T: Send + 'static>(
        &self,
        ns: &Ns,
        f: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let result = netstate::run_in(self.kernel.as_ref(), ns, f).await;
        result.map_err(Error::system)
    }
}
