//! What all operations share: the state, the kernel, the store, and locks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use engine_types::{Error, Result};
use ipnet::IpNet;
use netstate::{KernelNetwork, Ns, OwnerRows, Row};
use peers::LocalEndpoints;
use tokio::sync::{Notify, OwnedMutexGuard, watch};

use crate::config::Config;
use crate::control_plane::ControlPlane;
use crate::encrypted_tunnel::EncryptedTunnel;
use crate::events::Events;
use crate::locks::{NetworkLock, NetworkLocks, PerId, lock};
use crate::model::{Network, Scope};
use crate::resolv_conf::Overrides;
use crate::state::State;
use crate::store::{Records, SANDBOXES};
use crate::userland_proxy::RelayedPort;
use crate::watching::{AppliedFilters, Watching};

/// The networks of this host. Clones are handles to the same ones.
#[derive(Clone)]
pub struct Controller(pub(crate) Arc<Context>);

pub(crate) struct Context {
    pub config: Config,
    /// The daemon's own settings for `resolv.conf`.
    pub dns: Overrides,
    pub kernel: Arc<dyn KernelNetwork>,
    pub store: Arc<Records>,
    pub events: Events,
    /// By the scope of the networks that they manage.
    pub control_planes: Mutex<BTreeMap<Scope, Arc<dyn ControlPlane>>>,
    /// This host's endpoints, as announced to other hosts.
    pub local_endpoints: watch::Sender<Arc<LocalEndpoints>>,
    /// The tunnel of the encrypted networks.
    pub encrypted_tunnel: watch::Sender<Option<EncryptedTunnel>>,
    /// Per-container locks: changes to one sandbox run one at a time.
    sandbox_locks: PerId<tokio::sync::Mutex<()>>,
    pub network_locks: NetworkLocks,
    /// Held while this host creates `docker_gwbridge`.
    pub creating_gateway_bridge: tokio::sync::Mutex<()>,
    /// Held from the check of a new network against the others until it is one of them.
    pub installing: tokio::sync::Mutex<()>,
    /// Held while this node joins or leaves the routing mesh.
    pub changing_ingress: Arc<tokio::sync::Mutex<()>>,
    /// Networks for which the kernel has refused rows, with the destinations of refused peers.
    pub refused: Mutex<BTreeMap<String, BTreeSet<IpNet>>>,
    pub rows_refused: Arc<Notify>,
    /// Networks whose names have changed. Their services and zones are updated together.
    pub changed_names: Mutex<BTreeSet<String>>,
    pub names_changed: Arc<Notify>,
    /// The swarm's nodes, or plugins that have to know them, have changed.
    pub nodes_changed: Arc<Notify>,
    /// The rows of legacy links that the kernel has. Locked while they change.
    pub link_rows: tokio::sync::Mutex<Vec<Row>>,
    /// The ports that the port relay serves, by container. `None` until it has been told. Locked while they change.
    pub relayed_ports: tokio::sync::Mutex<Option<BTreeMap<String, BTreeSet<RelayedPort>>>>,
    /// Reasons why `--cluster-store` or `--subnet-lease` does not work yet, by flag.
    pub waiting: Mutex<BTreeMap<&'static str, String>>,
    /// Held while the resolvers get their names, so that older ones never follow newer ones.
    pub telling_resolvers: tokio::sync::Mutex<()>,
    /// How many packets the tunnel devices without a fast path had sent when they were last looked at.
    pub sent_packets: Mutex<BTreeMap<(Ns, String), u64>>,
    /// Locked while they change.
    pub filters: tokio::sync::Mutex<AppliedFilters>,
    /// There are policy filters now, or somebody asks for flows.
    pub filters_needed: Arc<Notify>,
    pub watching: Mutex<Watching>,
    state: Arc<Mutex<State>>,
}

impl Drop for Context {
    /// Wakes the background tasks, so that they notice that the context is gone and end.
    fn drop(&mut self) {
        self.names_changed.notify_one();
        self.nodes_changed.notify_one();
        self.rows_refused.notify_one();
        self.filters_needed.notify_one();
    }
}

impl Context {
    pub fn new(
        config: Config,
        dns: Overrides,
        kernel: Arc<dyn KernelNetwork>,
        store: Arc<Records>,
        events: Events,
        state: State,
    ) -> Self {
        let (local_endpoints, _) = watch::channel(Arc::new(state.local_endpoints()));
        Self {
            config,
            dns,
            kernel,
            store,
            events,
            control_planes: Mutex::default(),
            local_endpoints,
            encrypted_tunnel: watch::Sender::new(None),
            sandbox_locks: PerId::default(),
            network_locks: NetworkLocks::default(),
            creating_gateway_bridge: tokio::sync::Mutex::default(),
            installing: tokio::sync::Mutex::default(),
            changing_ingress: Arc::default(),
            refused: Mutex::default(),
            rows_refused: Arc::default(),
            changed_names: Mutex::default(),
            names_changed: Arc::default(),
            nodes_changed: Arc::default(),
            link_rows: tokio::sync::Mutex::default(),
            relayed_ports: tokio::sync::Mutex::default(),
            waiting: Mutex::default(),
            telling_resolvers: tokio::sync::Mutex::default(),
            sent_packets: Mutex::default(),
            filters: tokio::sync::Mutex::default(),
            filters_needed: Arc::default(),
            watching: Mutex::default(),
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Locks the state. The guard must not be held across an await.
    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// The control plane that manages networks of this scope.
    pub fn control_plane(&self, scope: Scope) -> Option<Arc<dyn ControlPlane>> {
        lock(&self.control_planes).get(&scope).cloned()
    }

    /// The control plane that a network belongs to.
    pub fn control_plane_of(&self, network: &Network) -> Option<Arc<dyn ControlPlane>> {
        let is_shared = self.state().is_shared(network);
        self.control_plane(network.scope).filter(|_| is_shared)
    }

    pub fn control_planes(&self) -> Vec<(Scope, Arc<dyn ControlPlane>)> {
        let planes = lock(&self.control_planes);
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
    pub async fn set_rows(&self, rows: Vec<OwnerRows>) -> Result<()> {
        match rows.is_empty() {
            true => Ok(()),
            false => self.kernel.set_many(rows).await.map_err(Error::system),
        }
    }

    /// Has the rows of a network's services, and of the peers with these destinations, tried again.
    pub fn retry_later(&self, network: &str, destinations: &[IpNet]) {
        let mut refused = lock(&self.refused);
        let waiting = refused.entry(network.to_owned()).or_default();
        waiting.extend(destinations);
        self.rows_refused.notify_one();
    }

    /// Adds, replaces or removes a network on the disk and in memory, or in neither.
    ///
    /// Both are one job of another thread, which ends even if the caller is dropped, and keeps the
    /// lock until then.
    pub async fn commit_network(
        &self,
        network_lock: &NetworkLock,
        network: Option<Network>,
    ) -> Result<()> {
        let (store, state) = (self.store.clone(), self.state.clone());
        let network_lock = network_lock.clone();
        let commit = tokio::task::spawn_blocking(move || {
            let stored = store.set_network(&network_lock, network)?;
            let mut state = lock(&state);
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
