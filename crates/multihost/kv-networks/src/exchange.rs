//! Endpoints in the store: each host writes its own, and follows those of the networks that it uses.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use kv::{Entry, Event, RollbackFilter, Store};
use parking_lot::Mutex;
use peers::{Identity, LocalEndpoints, NameRecord, News, PeerExchange, RemoteEndpoint};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::hosts::{Host, Hosts, read as read_host};
use crate::publisher::{DIRECTORY, Publisher, read};

pub struct Exchange {
    pub publisher: Publisher,
    store: Arc<dyn Store>,
    host: Host,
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
        let watch = AbortOnDropHandle::new(boxed::spawn(watch));
        Self {
            publisher: Publisher::new(store.clone(), host.clone()),
            store,
            host,
            news,
            incoming: tokio::sync::Mutex::new(incoming),
            watches: Mutex::new([(String::new(), watch)].into()),
        }
    }
}

#[async_trait]
impl PeerExchange for Exchange {
    async fn announce(&self, local: &LocalEndpoints) {
        {
            let mut watches = self.watches.lock();
            watches.retain(|id, _| id.is_empty() || local.networks.contains_key(id));
            for network in local.networks.keys() {
                watches.entry(network.clone()).or_insert_with(|| {
                    let (store, host) = (self.store.clone(), self.host.id.clone());
                    let follow = follow_network(store, host, network.clone(), self.news.clone());
                    AbortOnDropHandle::new(boxed::spawn(follow))
                });
            }
        }
        self.publisher.set_endpoints(local);
    }

    async fn next(&self) -> Option<News> {
        self.incoming.lock().await.recv().await
    }

    /// Nobody waits for it: only a swarm's tasks drain before they stop.
    fn confirm(&self, _: &[(String, String)]) {}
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
