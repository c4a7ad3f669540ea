//! The leader's calls to network and IPAM plugins. Each network that has a plugin gets a task of its own, so neither the reconciler
//! nor another network waits for a plugin.
//!
//! ```text
//!   allocator ── Request ──► a network's task ──► RequestPool, AllocateNetwork, RequestAddress …
//!       ▲                       │       │
//!       └──────── Answer ───────┘       └──► store: the network's subnets and driver options
//! ```
//!
//! A new leader tells its own plugins about all networks and addresses again, as Docker's does.

mod context;
mod network;
mod pools;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use raft_store::Store;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use self::context::{Context, PLUGIN, POOLS, Problems};
use self::network::{PluginNetwork, free_orphan};
use super::background::Background;
use crate::allocator::{Answer, Request};
use crate::ext::NetworkExt;
use crate::plugins::NetworkPlugins;
use crate::records;

/// How long `docker network create` waits for plugins. Docker's managers give up on the leader after 20 seconds.
const CREATION: Duration = Duration::from_secs(15);

/// The reconciler's ends of the channels.
pub(super) struct Link {
    pub requests: mpsc::UnboundedSender<Request>,
    pub answers: mpsc::UnboundedReceiver<Answer>,
}

/// Leads nowhere.
impl Default for Link {
    fn default() -> Self {
        Self {
            requests: mpsc::unbounded_channel().0,
            answers: mpsc::unbounded_channel().1,
        }
    }
}

#[derive(Clone)]
pub(super) struct Plugins {
    store: Store,
    background: Background,
    problems: watch::Sender<Problems>,
}

impl Plugins {
    pub fn new(store: Store, background: Background) -> Self {
        Self {
            store,
            background,
            problems: watch::Sender::default(),
        }
    }

    pub fn start(&self, plugins: Arc<dyn NetworkPlugins>, excluded: Vec<IpNet>) -> Link {
        let (requests, requested) = mpsc::unbounded_channel();
        let (answered, answers) = mpsc::unbounded_channel();
        let context = Context {
            store: self.store.clone(),
            background: self.background.clone(),
            problems: self.problems.clone(),
            answers: answered,
            plugins,
            excluded,
        };
        self.background.spawn(run(Arc::new(context), requested));
        Link { requests, answers }
    }

    /// Waits until a new network is allocated. Also succeeds if the next leader has to do that.
    pub async fn wait_for(&self, network: &swarm_wire::pb::Network) -> Result<(), String> {
        let mut problems = self.problems.subscribe();
        let mut changed = self.store.changed();
        let outcome = async {
            loop {
                let state = self.store.view();
                let stored = state.networks.get(&network.id);
                if stored.is_none_or(|stored| stored.is_allocated()) {
                    return Ok(());
                }
                if let Some(problem) = problems.borrow_and_update().get(&network.id) {
                    return Err(problem.clone());
                }
                tokio::select! {
                    _ = problems.changed() => {}
                    Ok(()) = changed.changed() => {}
                }
            }
        };
        let outcome = tokio::time::timeout(CREATION, outcome);
        match self.background.until_stopping(outcome).await {
            None => Ok(()),
            Some(Ok(outcome)) => outcome,
            Some(Err(_)) => Err(format!(
                "plugin {} did not answer within {} seconds",
                network.plugins().join(" or "),
                CREATION.as_secs()
            )),
        }
    }
}

/// A network's task.
struct Handle {
    requests: mpsc::UnboundedSender<Request>,
    ipam_plugin: Option<String>,
    has_released: CancellationToken,
}

/// Starts a task for each record whose network is gone. Returns their plugins, each with a token for the task's end.
fn free_orphans(context: &Arc<Context>) -> Vec<(String, CancellationToken)> {
    let state = context.store.view();
    let mut started = Vec::new();
    for (id, entries) in records::with_prefix(&state, POOLS) {
        if state.networks.get(id).is_none()
            && let Some(plugin) = entries.get(PLUGIN)
        {
            let has_released = CancellationToken::new();
            let task = free_orphan(
                context.clone(),
                id.to_owned(),
                plugin.clone(),
                has_released.clone(),
            );
            context.background.spawn(task);
            started.push((plugin.clone(), has_released));
        }
    }
    started
}

/// Starts a task for each network that has a plugin, and passes the allocator's requests on.
async fn run(context: Arc<Context>, mut requests: mpsc::UnboundedReceiver<Request>) {
    let mut changed = context.store.changed();
    let mut handles = BTreeMap::<String, Handle>::new();
    let mut removed = free_orphans(&context);
    let mut received = Vec::<Request>::new();
    loop {
        let state = context.store.view();
        let gone = handles.extract_if(.., |id, _| state.networks.get(id).is_none());
        removed.extend(gone.filter_map(|(_, old)| Some((old.ipam_plugin?, old.has_released))));
        removed.retain(|(_, has_released)| !has_released.is_cancelled());
        for network in state.networks.values() {
            if !network.leader_calls_plugin() || handles.contains_key(&network.id) {
                continue;
            }
            let (requests, requested) = mpsc::unbounded_channel();
            let handle = Handle {
                requests,
                ipam_plugin: network.ipam_plugin().map(|ipam| ipam.name.clone()),
                has_released: CancellationToken::new(),
            };
            // The new network may want the pool of a removed one, whose late release would take it away.
            let predecessors = removed
                .iter()
                .filter(|(plugin, _)| {
                    network.ipam.is_none() && Some(plugin) == handle.ipam_plugin.as_ref()
                })
                .map(|(_, has_released)| has_released.clone())
                .collect();
            let task = PluginNetwork::new(context.clone(), network.clone());
            let task = task.run(requested, predecessors, handle.has_released.clone());
            context.background.spawn(task);
            handles.insert(network.id.clone(), handle);
        }
        drop(state);
        for request in received.drain(..) {
            if let Some(handle) = handles.get(&request.need.network) {
                let _ = handle.requests.send(request);
            }
        }
        tokio::select! {
            () = context.background.stopping() => return,
            Ok(()) = changed.changed() => {}
            1.. = requests.recv_many(&mut received, usize::MAX) => {}
        }
    }
}
