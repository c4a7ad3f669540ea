//! Tells other hosts of this host's endpoints, and learns of theirs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use peers::{Identity, LocalEndpoints, NameRecord, News, PeerExchange, RemoteEndpoint};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::Controller;
use super::encryption::update_encrypted_tunnel;
use super::names::{update_names, update_names_soon};
use super::peers::Changes;
use super::policy_filter::keep_filters;
use crate::context::Context;
use crate::model::Sandbox;
use crate::service::ingress::end_connections_to;

/// Network and id of an endpoint.
type EndpointId = (String, String);

/// The most news that are applied together.
const NEWS_AT_ONCE: usize = 1024;
/// In a flood of news, services and names follow only this often. Otherwise, in a node that joins, each service would change once
/// for each of its tasks.
const NAMES_IN_A_FLOOD: Duration = Duration::from_secs(10);
/// A leaky bucket tells floods from steady changes. Each piece of news fills it for this long.
const PER_NEWS: Duration = Duration::from_micros(250);
/// There is a flood while the bucket is fuller than this.
const FLOOD_LEVEL: Duration = Duration::from_millis(125);
const BUCKET: Duration = Duration::from_secs(1);

/// Announces the endpoints of a container to other hosts, after its sandbox has changed from `before`.
pub(super) fn announce_endpoints(context: &Context, container: &str, before: Option<&Sandbox>) {
    update_encrypted_tunnel(context);
    let state = context.state();
    let mut own = LocalEndpoints::default();
    let sandbox = state.sandboxes.get(container);
    sandbox.inspect(|sandbox| state.add_local_endpoints(sandbox, &mut own));
    drop(state);
    context.local_endpoints.send_if_modified(|all| {
        let mut changed = false;
        for endpoint in before.into_iter().flat_map(|sandbox| &sandbox.endpoints) {
            let has = |some: &LocalEndpoints| {
                some.networks
                    .get(&endpoint.network)
                    .is_some_and(|on| on.contains_key(&endpoint.id))
            };
            if has(all) && !has(&own) {
                let networks = &mut Arc::make_mut(all).networks;
                networks
                    .get_mut(&endpoint.network)
                    .map(|on| on.remove(&endpoint.id));
                changed = true;
            }
        }
        for (network, endpoints) in own.networks {
            for (id, endpoint) in endpoints {
                if all.networks.get(&network).and_then(|on| on.get(&id)) != Some(&endpoint) {
                    Arc::make_mut(all)
                        .networks
                        .entry(network.clone())
                        .or_default()
                        .insert(id, endpoint);
                    changed = true;
                }
            }
        }
        if changed {
            Arc::make_mut(all)
                .networks
                .retain(|_, endpoints| !endpoints.is_empty());
        }
        changed
    });
}

/// News of endpoints that have yet to be applied, by network.
#[derive(Default)]
struct Batch {
    peers: BTreeMap<String, Changes<RemoteEndpoint>>,
    names: BTreeMap<String, Changes<NameRecord>>,
    identities: BTreeMap<String, Changes<Arc<Identity>>>,
    withdrawn: Vec<EndpointId>,
    /// Networks whose services and resolvers have yet to follow.
    renamed: BTreeSet<String>,
}

impl Controller {
    /// This host's endpoints, as announced to other hosts.
    pub fn local_endpoints(&self) -> watch::Receiver<Arc<LocalEndpoints>> {
        self.0.local_endpoints.subscribe()
    }

    /// The network namespace of each endpoint on this host, by the endpoint's id.
    pub fn endpoint_namespaces(&self) -> BTreeMap<String, PathBuf> {
        let mut namespaces = BTreeMap::new();
        for sandbox in self.0.state().sandboxes.values() {
            let Some(ns) = sandbox.ns() else { continue };
            for endpoint in &sandbox.endpoints {
                namespaces.insert(endpoint.id.clone(), self.0.lasting_netns_path(&ns));
            }
        }
        namespaces
    }

    /// Exchanges peers and names with other hosts until the exchange ends or this is dropped.
    pub async fn exchange_peers(&self, exchange: &dyn PeerExchange) {
        let (withdrawn, to_confirm) = mpsc::unbounded_channel();
        let (received, news) = mpsc::channel(NEWS_AT_ONCE);
        // Ends by closing the channel, so that the last news are applied.
        let receive = async move {
            while let Some(news) = exchange.next().await
                && received.send(news).await.is_ok()
            {}
        };
        tokio::select! {
            () = self.announce(exchange) => {}
            _ = async { tokio::join!(receive, self.learn(news, withdrawn)) } => {}
            () = self.confirm(exchange, to_confirm) => {}
        }
    }

    async fn announce(&self, exchange: &dyn PeerExchange) {
        let mut local = self.local_endpoints();
        loop {
            let now = local.borrow_and_update().clone();
            exchange.announce(&now).await;
            // Otherwise the next change would have to copy all endpoints.
            drop(now);
            if local.changed().await.is_err() {
                return;
            }
        }
    }

    async fn learn(
        &self,
        mut news: mpsc::Receiver<News>,
        withdrawn: mpsc::UnboundedSender<EndpointId>,
    ) {
        self.0.wait_until_restored().await;
        let (mut batch, mut some) = (Batch::default(), Vec::new());
        let mut waiting_since = Instant::now();
        let mut bucket_empty = Instant::now();
        loop {
            let mut due = waiting_since + NAMES_IN_A_FLOOD;
            if news.len() < NEWS_AT_ONCE / 2 {
                due = due.min(bucket_empty - FLOOD_LEVEL);
            }
            if due <= Instant::now() {
                for network in std::mem::take(&mut batch.renamed) {
                    update_names_soon(&self.0, &network);
                }
            }
            let count = tokio::select! {
                count = news.recv_many(&mut some, NEWS_AT_ONCE) => count,
                () = tokio::time::sleep_until(due), if !batch.renamed.is_empty() => continue,
            };
            if batch.renamed.is_empty() {
                waiting_since = Instant::now();
            }
            if count == 0 {
                return batch
                    .renamed
                    .iter()
                    .for_each(|network| update_names_soon(&self.0, network));
            }
            for one in some.drain(..) {
                match one {
                    News::RemoteEndpoint {
                        network,
                        endpoint,
                        peer,
                    } => batch
                        .peers
                        .entry(network)
                        .or_default()
                        .push((endpoint, peer)),
                    News::Names {
                        network,
                        endpoint,
                        record,
                    } => batch
                        .names
                        .entry(network)
                        .or_default()
                        .push((endpoint, record.map(|record| *record))),
                    News::Identity {
                        network,
                        endpoint,
                        identity,
                    } => batch
                        .identities
                        .entry(network)
                        .or_default()
                        .push((endpoint, identity.map(Arc::from))),
                    News::Withdrawn { network, endpoint } => {
                        batch.withdrawn.push((network.clone(), endpoint.clone()));
                        batch
                            .names
                            .entry(network)
                            .or_default()
                            .push((endpoint, None));
                    }
                    News::Complete { network, endpoints } => {
                        self.apply_news(&mut batch).await;
                        self.retain_remote(&network, &endpoints).await;
                    }
                    News::Node { address, present } => self.set_node(address, present),
                }
            }
            self.apply_news(&mut batch).await;
            for endpoint in batch.withdrawn.drain(..) {
                // It can only fail when the exchange ends.
                let _ = withdrawn.send(endpoint);
            }
            let now = Instant::now();
            bucket_empty = (bucket_empty.max(now) + PER_NEWS * count as u32).min(now + BUCKET);
        }
    }

    async fn apply_news(&self, batch: &mut Batch) {
        let identities = std::mem::take(&mut batch.identities).into_iter();
        let changed = identities.filter_map(|(network, identities)| {
            self.note_identities(&network, identities)
                .then_some(network)
        });
        let changed: Vec<String> = changed.collect();
        let has_removals = batch
            .peers
            .values()
            .flatten()
            .any(|(_, peer)| peer.is_none());
        let peers = async {
            for (network, peers) in std::mem::take(&mut batch.peers) {
                self.set_peers(&network, peers).await;
            }
        };
        let names = async {
            for (network, names) in std::mem::take(&mut batch.names) {
                let gone = self.named_without_peer(&network, &names);
                if !self.note_names(&network, names) {
                    continue;
                }
                if !gone.is_empty() {
                    update_names(&self.0, std::slice::from_ref(&network)).await;
                    end_connections_to(&self.0, &network, &gone).await;
                }
                batch.renamed.insert(network);
            }
        };
        if has_removals {
            // So the removal of a peer resets its connections, even if another one takes its address.
            names.await;
            peers.await;
        } else {
            // The names are noted while the kernel's thread writes the peers' rows.
            tokio::join!(biased; peers, names);
        }
        keep_filters(&self.0, &changed, None).await;
    }

    /// Confirms withdrawn endpoints once the kernel opens no new connections to them.
    async fn confirm(
        &self,
        exchange: &dyn PeerExchange,
        mut withdrawn: mpsc::UnboundedReceiver<EndpointId>,
    ) {
        let mut batch = Vec::new();
        while withdrawn.recv_many(&mut batch, usize::MAX).await > 0 {
            let networks: BTreeSet<&String> = batch.iter().map(|(network, _)| network).collect();
            let networks: Vec<String> = networks.into_iter().cloned().collect();
            if self.apply_names(&networks).await {
                exchange.confirm(&batch);
            }
            batch.clear();
        }
    }
}
