//! Endpoints in the store: each host writes its own, and follows those of the networks that it uses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use kv::{Entry, Event, Expected, Lease, RollbackFilter, Store};
use peers::{Identity, LocalEndpoints, NameRecord, News, PeerExchange, RemoteEndpoint};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use crate::hosts::{Host, Hosts, read as read_host};
use crate::reservations::EndpointId;

const DIRECTORY: &str = "endpoints";

/// Pause before a write is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// An endpoint as its host describes it to others.
#[derive(Serialize, Deserialize)]
struct Record {
    /// The host's id.
    host: String,
    peer: RemoteEndpoint,
    names: Option<NameRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    identity: Option<Box<Identity>>,
}

impl disk::json::Record for Record {
    const FORMAT: u32 = 1;
}

pub struct Exchange {
    store: Arc<dyn Store>,
    host: Host,
    /// This host's endpoints, for the other hosts; `None` until they are known.
    announced: watch::Sender<Option<LocalEndpoints>>,
    news: mpsc::Sender<News>,
    incoming: tokio::sync::Mutex<mpsc::Receiver<News>>,
    /// Watches of this host's networks, and with `""` that of the hosts.
    watches: Mutex<BTreeMap<String, AbortOnDropHandle<()>>>,
}

impl Exchange {
    pub fn new(hosts: Hosts, host: Host) -> Self {
        let (news, incoming) = mpsc::channel(64);
        let store = hosts.store.clone();
        let watch = follow_hosts(hosts, host.address, news.clone());
        let watch = AbortOnDropHandle::new(tokio::spawn(watch));
        Self {
            store,
            host,
            announced: watch::Sender::default(),
            news,
            incoming: tokio::sync::Mutex::new(incoming),
            watches: Mutex::new([(String::new(), watch)].into()),
        }
    }

    /// Keeps this host's endpoints in the store until the lease has expired, but for those whose address is `lost`.
    pub async fn publish(&self, lease: &Lease, lost: &BTreeSet<EndpointId>) {
        let mut announced = self.announced.subscribe();
        let mut published = None;
        let _ = announced.wait_for(Option::is_some).await;
        loop {
            let local = announced.borrow_and_update().clone().unwrap_or_default();
            let wanted = self.records(&local, lost);
            match self.write(&mut published, wanted, lease).await {
                Ok(()) => {
                    // The sender lives as long as `self`.
                    let _ = announced.changed().await;
                }
                Err(kv::Error::LeaseExpired) => return,
                Err(error) => {
                    warn!(%error, "cannot tell other hosts of this host's containers: trying again");
                    sleep(retry::jittered(RETRY_AFTER)).await;
                }
            }
        }
    }

    /// Returns what belongs into the store, by key.
    fn records(
        &self,
        local: &LocalEndpoints,
        lost: &BTreeSet<EndpointId>,
    ) -> BTreeMap<String, Vec<u8>> {
        let mut records = BTreeMap::new();
        for (network, endpoints) in &local.networks {
            for (id, endpoint) in endpoints {
                if lost.contains(&(network.clone(), id.clone())) {
                    continue;
                }
                let addresses = [Some(endpoint.address), endpoint.address_v6];
                let addresses = addresses.into_iter().flatten();
                let record = Record {
                    host: self.host.id.clone(),
                    peer: RemoteEndpoint::container(addresses, endpoint.mac, self.host.address),
                    names: endpoint.record.clone(),
                    identity: endpoint.identity.clone(),
                };
                let value = disk::json::encode(&record, None).unwrap_or_default();
                records.insert(format!("{DIRECTORY}/{network}/{id}"), value);
            }
        }
        records
    }

    /// `published`: what this lease keeps in the store; `None` before the first write.
    async fn write(
        &self,
        published: &mut Option<BTreeMap<String, Vec<u8>>>,
        wanted: BTreeMap<String, Vec<u8>>,
        lease: &Lease,
    ) -> kv::Result<()> {
        let published = match published {
            Some(published) => published,
            None => {
                // From before this session. The empty value makes sure that they move to the new lease.
                let entries = self.store.list(DIRECTORY).await?.into_iter();
                let own = entries.filter(|e| read(e).is_some_and(|r| r.host == self.host.id));
                published.insert(own.map(|entry| (entry.key, Vec::new())).collect())
            }
        };
        let gone = published.keys().filter(|key| !wanted.contains_key(*key));
        for key in gone.cloned().collect::<Vec<_>>() {
            self.store.delete(&key, Expected::Anything).await?;
            published.remove(&key);
        }
        for (key, value) in wanted {
            if published.get(&key) != Some(&value) {
                let put = self
                    .store
                    .put(&key, &value, Expected::Anything, Some(lease));
                put.await?;
                published.insert(key, value);
            }
        }
        Ok(())
    }
}

#[async_trait]
impl PeerExchange for Exchange {
    async fn announce(&self, local: &LocalEndpoints) {
        {
            let mut watches = self.watches.lock().unwrap_or_else(PoisonError::into_inner);
            watches.retain(|id, _| id.is_empty() || local.networks.contains_key(id));
            for network in local.networks.keys() {
                watches.entry(network.clone()).or_insert_with(|| {
                    let (store, host) = (self.store.clone(), self.host.id.clone());
                    let follow = follow_network(store, host, network.clone(), self.news.clone());
                    AbortOnDropHandle::new(tokio::spawn(follow))
                });
            }
        }
        self.announced.send_replace(Some(local.clone()));
    }

    async fn next(&self) -> Option<News> {
        self.incoming.lock().await.recv().await
    }

    /// Nobody waits for it: only a swarm's tasks drain before they stop.
    fn confirm(&self, _: &[(String, String)]) {}
}

fn read(entry: &Entry) -> Option<Record> {
    disk::json::decode(&entry.value).ok()
}

/// Reports the endpoints of a network that other hosts have.
async fn follow_network(
    store: Arc<dyn Store>,
    own: String,
    network: String,
    news: mpsc::Sender<News>,
) {
    let mut watch = store.watch(&format!("{DIRECTORY}/{network}"));
    let id = |key: &str| key.rsplit('/').next().unwrap_or_default().to_owned();
    let set = |entry: &Entry| {
        let record = read(entry).filter(|record| record.host != own)?;
        // Versions grow: of two that claim an address, the store knows who came later.
        let peer = RemoteEndpoint {
            announced: entry.version,
            ..record.peer
        };
        Some([
            identity_news(&network, id(&entry.key), record.identity),
            peer_news(&network, id(&entry.key), Some(peer)),
            names_news(&network, id(&entry.key), record.names),
        ])
    };
    let mut filter = RollbackFilter::default();
    loop {
        let events = tokio::select! {
            event = watch.next() => filter.pass(event),
            events = filter.settled() => events,
        };
        let changes = |event| -> Vec<News> {
            match event {
                Event::Complete(entries) => {
                    let present = entries
                        .iter()
                        .filter_map(|entry| Some((id(&entry.key), set(entry)?)));
                    let present: BTreeMap<_, _> = present.collect();
                    let complete = News::Complete {
                        network: network.clone(),
                        endpoints: present.keys().cloned().collect(),
                    };
                    present.into_values().flatten().chain([complete]).collect()
                }
                Event::Put(entry) => set(&entry).into_iter().flatten().collect(),
                Event::Deleted(key) => vec![
                    peer_news(&network, id(&key), None),
                    names_news(&network, id(&key), None),
                    identity_news(&network, id(&key), None),
                ],
            }
        };
        for change in Vec::from_iter(events.into_iter().flat_map(changes)) {
            if news.send(change).await.is_err() {
                return;
            }
        }
    }
}

fn peer_news(network: &str, endpoint: String, peer: Option<RemoteEndpoint>) -> News {
    let network = network.to_owned();
    News::RemoteEndpoint {
        network,
        endpoint,
        peer,
    }
}

fn names_news(network: &str, endpoint: String, record: Option<NameRecord>) -> News {
    let network = network.to_owned();
    News::Names {
        network,
        endpoint,
        record: record.map(Box::new),
    }
}

fn identity_news(network: &str, endpoint: String, identity: Option<Box<Identity>>) -> News {
    let network = network.to_owned();
    News::Identity {
        network,
        endpoint,
        identity,
    }
}

/// Reports the addresses of other hosts that come and go.
async fn follow_hosts(hosts: Hosts, own: IpAddr, news: mpsc::Sender<News>) {
    let mut watch = hosts.store.watch(&hosts.directory);
    let mut known = BTreeMap::<String, IpAddr>::new();
    let read = |entry: &Entry| read_host(entry).map(|(name, host)| (name, host.address));
    loop {
        let mut present = known.clone();
        match watch.next().await {
            Event::Complete(entries) => {
                present = entries.iter().filter_map(read).collect();
            }
            Event::Put(entry) => present.extend(read(&entry)),
            Event::Deleted(key) => {
                present.remove(key.rsplit('/').next().unwrap_or_default());
            }
        }
        let gone = known
            .values()
            .filter(|a| !present.values().any(|other| other == *a));
        let gone = gone.map(|address| (*address, false));
        let came = present.values().map(|address| (*address, true));
        for (address, present) in gone.chain(came).filter(|(address, _)| *address != own) {
            if news.send(News::Node { address, present }).await.is_err() {
                return;
            }
        }
        known = present;
    }
}
