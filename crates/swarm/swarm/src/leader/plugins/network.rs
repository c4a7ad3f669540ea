//! The task of one network that has a plugin: allocates it, serves its addresses, and frees it once it is removed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_store::State;
use swarm_wire::pb;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::context::{Context, POOLS, accept_refusal};
use super::pools::Pools;
use crate::allocator::{Request, parse_address, plan_with_plugins};
use crate::ext::NetworkExt;
use crate::plugins::Failure;
use crate::records;

/// Pause after a failure.
const RETRY: Duration = Duration::from_secs(5);
/// Attempts to free a removed network.
const FREE_ATTEMPTS: usize = 12;
/// The addresses in use are read from the store at most so often.
const SCAN: Duration = Duration::from_millis(100);

pub struct PluginNetwork {
    context: Arc<Context>,
    /// As it was last seen in the store.
    network: Arc<pb::Network>,
    /// `None` without an IPAM plugin.
    pools: Option<Pools>,
    driver_knows_it: bool,
    next_attempt: Instant,
    /// The allocator's requests, each with the time from which it is served.
    queue: Vec<(Instant, Request)>,
}

impl PluginNetwork {
    pub fn new(context: Arc<Context>, network: Arc<pb::Network>) -> Self {
        let ipam = network.ipam_plugin().cloned();
        Self {
            pools: ipam.map(|ipam| Pools::new(context.clone(), network.id.clone(), ipam)),
            context,
            network,
            driver_knows_it: false,
            next_attempt: Instant::now(),
            queue: Vec::new(),
        }
    }

    /// Starts when the `predecessors` have released their pools, and ends with the network or the leader.
    pub async fn run(
        mut self,
        mut requests: mpsc::UnboundedReceiver<Request>,
        predecessors: Vec<CancellationToken>,
        has_released: CancellationToken,
    ) {
        let context = self.context.clone();
        let has_released = has_released.drop_guard();
        for predecessor in predecessors {
            predecessor.cancelled().await;
        }
        let mut changed = context.store.changed();
        let mut received = Vec::new();
        loop {
            // Read after the requests have arrived, so that it has all that the allocator has seen.
            let state = context.store.view();
            let Some(network) = state.networks.get(&self.network.id) else {
                break;
            };
            self.network = network.clone();
            if Instant::now() >= self.next_attempt {
                let result = self.update_plugins(state).await;
                self.report(result.err());
            }
            self.serve(std::mem::take(&mut received)).await;
            let next_change = async {
                sleep(SCAN).await;
                changed.changed().await
            };
            tokio::select! {
                () = context.background.stopping() => return,
                1.. = requests.recv_many(&mut received, usize::MAX) => {}
                Ok(()) = next_change => {}
                () = sleep(RETRY / 5) => {}
            }
        }
        self.report(None);
        self.free(Step::Pools).await;
        drop(has_released);
        self.free(Step::Driver).await;
    }

    fn report(&mut self, failure: Option<Failure>) {
        let id = &self.network.id;
        if failure.is_some() {
            self.next_attempt = Instant::now() + RETRY;
        }
        self.context.problems.send_if_modified(|problems| {
            let Some(Failure { message, .. }) = failure else {
                return problems.remove(id).is_some();
            };
            let is_new = problems.insert(id.clone(), message.clone()).as_ref() != Some(&message);
            if is_new {
                tracing::warn!(network = id, error = message, "a network's plugin failed");
            }
            is_new
        });
    }

    /// Brings the plugins up to date with the store.
    async fn update_plugins(&mut self, state: State) -> Result<(), Failure> {
        if self.network.ipam.is_none() {
            self.plan(&state).await?;
        }
        if self.network.is_node_local() {
            return Ok(());
        }
        let mut result = Ok(());
        if let Some(pools) = &mut self.pools {
            result = pools.update(&self.network, &state).await;
        }
        if self.network.has_driver_plugin() && !self.driver_knows_it {
            self.tell_driver().await?;
        }
        result
    }

    /// Stores the network's subnets. That completes the allocation, unless the driver is a global plugin.
    async fn plan(&mut self, state: &State) -> Result<(), Failure> {
        let context = &self.context;
        let mut request = self.network.as_ref().clone();
        let has_global_driver = request.has_driver_plugin()
            && context
                .call(context.plugins.is_global(request.driver()))
                .await?;
        let mut pool_ids = BTreeMap::new();
        if has_global_driver || !request.has_driver_plugin() {
            let spec = request.spec.clone().unwrap_or_default();
            let mut ipam = spec.ipam.clone().unwrap_or_default();
            ipam.driver.get_or_insert_with(|| pb::Driver {
                name: "default".into(),
                ..Default::default()
            });
            request.ipam = Some(ipam.clone());
            if let Some(pools) = &mut self.pools {
                // Asked for the subnet of another network, a plugin may answer with that network's pool.
                if !ipam.configs.is_empty() {
                    plan_with_plugins(state, &request, &[]).map_err(Failure::new)?;
                }
                ipam.configs = pools.request(&spec).await?;
                request.ipam = Some(ipam);
                pool_ids = pools.ids();
            }
        }
        let planned = context.write(|pass| {
            let planned = plan_with_plugins(pass.state(), &request, &context.excluded);
            let mut planned = planned.map_err(|error| {
                let plugins = request.plugins().join(" and ");
                Failure::new(format!("subnets for plugin {plugins}: {error}"))
            })?;
            if has_global_driver {
                planned.driver_state = None;
            }
            pass.update(planned.clone())?;
            if !pool_ids.is_empty() {
                records::write(pass, &format!("{POOLS}{}", planned.id), pool_ids)?;
            }
            Ok(planned)
        });
        self.network = Arc::new(planned.await?);
        Ok(())
    }

    /// Calls `AllocateNetwork`. Only the first answer is stored, because nodes have created the network from it.
    async fn tell_driver(&mut self) -> Result<(), Failure> {
        let context = &self.context;
        let network = &self.network;
        let spec = network.spec.as_ref();
        let mut driver = spec
            .and_then(|spec| spec.driver_config.clone())
            .unwrap_or_default();
        let stored = network.driver_state.clone().unwrap_or_default();
        driver.options.extend(stored.options);
        let configs = network.ipam.iter().flat_map(|ipam| &ipam.configs);
        let subnets = Vec::from_iter(configs.filter_map(|config| {
            Some((config.subnet.parse().ok()?, parse_address(&config.gateway)))
        }));
        let call = context
            .plugins
            .allocate_network(&network.id, &driver, &subnets);
        let answer = context.call(call).await;
        if network.is_allocated() {
            accept_refusal(answer)?;
        } else {
            driver.options = answer?;
            let stored = context.write(|pass| {
                let Some(stored) = pass.state().networks.get(&network.id) else {
                    return Ok(());
                };
                let mut allocated = stored.as_ref().clone();
                allocated.driver_state = Some(driver);
                Ok(pass.update(allocated)?)
            });
            stored.await?;
        }
        self.driver_knows_it = true;
        Ok(())
    }

    /// Answers the requests that are due.
    async fn serve(&mut self, received: Vec<Request>) {
        let Some(pools) = &mut self.pools else {
            return;
        };
        let now = Instant::now();
        for request in received {
            let due = if request.is_retry { now + RETRY } else { now };
            self.queue.push((due, request));
        }
        let due = Vec::from_iter(self.queue.extract_if(.., |(due, _)| *due <= now));
        // A silent plugin costs its time limit once, and not for each request.
        let mut silence = None;
        if !pools.is_complete(&self.network) {
            silence = self
                .context
                .problems
                .borrow()
                .get(&self.network.id)
                .cloned();
        }
        for (_, request) in due {
            let answer = match silence.clone() {
                Some(message) => Err(Failure::new(message)),
                None => pools.lease(request.need.v6, request.wanted).await,
            };
            if let Err(failure) = &answer
                && !failure.is_refusal
            {
                silence = Some(failure.message.clone());
            }
            let answer = answer.map_err(|failure| failure.message);
            let _ = self.context.answers.send((request.need, answer));
        }
    }

    async fn free(&mut self, step: Step) {
        let context = &self.context;
        let network = &self.network;
        for attempt in 1..=FREE_ATTEMPTS {
            let freed = match (step, &mut self.pools) {
                (Step::Pools, Some(pools)) => pools.free().await,
                (Step::Driver, _) if network.has_driver_plugin() && !network.is_node_local() => {
                    let call = context.plugins.free_network(&network.id, network.driver());
                    accept_refusal(context.call(call).await)
                }
                _ => Ok(()),
            };
            let Err(failure) = freed else {
                return;
            };
            if attempt == FREE_ATTEMPTS || !context.pause(RETRY).await {
                return tracing::warn!(
                    network = network.id,
                    error = failure.message,
                    "cannot tell a plugin that its network is removed"
                );
            }
        }
    }
}

/// Releases the pools of a network that was removed before this leader took over. If that fails, the next leader tries again.
pub async fn free_orphan(
    context: Arc<Context>,
    id: String,
    plugin: String,
    has_released: CancellationToken,
) {
    let _has_released = has_released.drop_guard();
    let ipam = pb::Driver {
        name: plugin,
        ..Default::default()
    };
    let mut pools = Pools::new(context.clone(), id.clone(), ipam);
    for attempt in 1..=FREE_ATTEMPTS {
        let Err(failure) = pools.free().await else {
            return;
        };
        if attempt == FREE_ATTEMPTS || !context.pause(RETRY).await {
            return tracing::warn!(
                network = id,
                error = failure.message,
                "cannot release the pools of a removed network"
            );
        }
    }
}

#[derive(Clone, Copy)]
enum Step {
    Pools,
    Driver,
}
