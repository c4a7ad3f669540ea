use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use gossip::{Event, Gossip};
use parking_lot::Mutex;
use peers::{LocalEndpoints, News, PeerExchange, RemoteEndpoint};
use tokio::sync::mpsc;
use tracing::{debug, warn};

use crate::learned::{Change, Learned};
use crate::published::{Published, publish};
use crate::records::{IDENTITIES, NAMES, PEERS, read_identity, read_name, read_peer};
use crate::settings::Settings;

/// A confirmation is a single datagram, so it is repeated after this time.
const REPEAT: Duration = Duration::from_millis(100);

/// Gossip as the source of peers and names.
pub struct GossipExchange {
    gossip: Gossip,
    vtep: IpAddr,
    published: tokio::sync::Mutex<Published>,
    incoming: tokio::sync::Mutex<Incoming>,
    /// Records of withdrawn endpoints, by network and endpoint. A confirmation repeats the record.
    withdrawn: Mutex<BTreeMap<(String, String), Bytes>>,
}

struct Incoming {
    events: mpsc::Receiver<Event>,
    learned: Learned,
}

impl GossipExchange {
    pub fn new(gossip: Gossip, events: mpsc::Receiver<Event>, settings: &Settings) -> Self {
        let mut learned = Learned::default();
        if settings.is_moving {
            learned.wait_for_moving_nodes(Instant::now());
        }
        Self {
            gossip,
            vtep: settings.vtep,
            published: tokio::sync::Mutex::default(),
            incoming: tokio::sync::Mutex::new(Incoming { events, learned }),
            withdrawn: Mutex::default(),
        }
    }

    fn set_withdrawn(&self, network: &str, endpoint: &str, record: Option<Bytes>) {
        let mut withdrawn = self.withdrawn.lock();
        let id = (network.to_owned(), endpoint.to_owned());
        match record {
            Some(record) => withdrawn.insert(id, record),
            None => withdrawn.remove(&id),
        };
    }

    /// Returns `None` for records that this node cannot use.
    fn read(&self, change: Change) -> Option<News> {
        Some(match change {
            Change::Node(address, present) => News::Node { address, present },
            Change::Retain(network, endpoints) => News::Complete { network, endpoints },
            Change::Set((network, endpoint, table), value, time) if table == PEERS => {
                let Some(peer) = read_peer(&value) else {
                    warn!(
                        network,
                        endpoint, "ignoring a peer record without a usable address"
                    );
                    return None;
                };
                News::RemoteEndpoint {
                    network,
                    endpoint,
                    peer: Some(RemoteEndpoint {
                        announced: time,
                        ..peer
                    }),
                }
            }
            Change::Set((network, endpoint, table), value, _) if table == NAMES => {
                let Some(record) = read_name(&value) else {
                    warn!(
                        network,
                        endpoint, "ignoring a name record without a usable address"
                    );
                    return None;
                };
                let is_withdrawn = record.is_none();
                self.set_withdrawn(&network, &endpoint, is_withdrawn.then_some(value));
                match record {
                    Some(record) => News::Names {
                        network,
                        endpoint,
                        record: Some(Box::new(record)),
                    },
                    None => News::Withdrawn { network, endpoint },
                }
            }
            Change::Delete((network, endpoint, table)) if table == PEERS => News::RemoteEndpoint {
                network,
                endpoint,
                peer: None,
            },
            Change::Delete((network, endpoint, table)) if table == NAMES => {
                self.set_withdrawn(&network, &endpoint, None);
                News::Names {
                    network,
                    endpoint,
                    record: None,
                }
            }
            Change::Set((network, endpoint, table), value, _) if table == IDENTITIES => {
                News::Identity {
                    network,
                    endpoint,
                    identity: read_identity(&value).map(Box::new),
                }
            }
            Change::Delete((network, endpoint, table)) if table == IDENTITIES => News::Identity {
                network,
                endpoint,
                identity: None,
            },
            Change::Set((_, _, table), ..) | Change::Delete((_, _, table)) => {
                debug!(table, "ignoring an entry of an unknown table");
                return None;
            }
        })
    }
}

#[async_trait]
impl PeerExchange for GossipExchange {
    async fn announce(&self, local: &LocalEndpoints) {
        let mut published = self.published.lock().await;
        publish(&self.gossip, &mut published, local, self.vtep).await;
    }

    async fn next(&self) -> Option<News> {
        let mut incoming = self.incoming.lock().await;
        let Incoming { events, learned } = &mut *incoming;
        loop {
            while let Some(change) = learned.poll_change() {
                if let Some(news) = self.read(change) {
                    return Some(news);
                }
            }
            let timeout = learned.poll_timeout();
            let timeout = async {
                match timeout {
                    Some(at) => tokio::time::sleep_until(at.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                event = events.recv() => learned.handle_event(Instant::now(), event?),
                () = timeout => learned.handle_timeout(Instant::now()),
            }
        }
    }

    fn confirm(&self, withdrawn: &[(String, String)]) {
        let records: Vec<_> = {
            let known = self.withdrawn.lock();
            let records = withdrawn.iter().filter_map(|id| known.get_key_value(id));
            let records = records.map(|(id, record)| (id.clone(), record.clone()));
            records.collect()
        };
        let gossip = self.gossip.clone();
        let send = move || {
            for ((network, endpoint), record) in &records {
                gossip.confirm(network, NAMES, endpoint, record);
            }
        };
        send();
        boxed::spawn(async move {
            tokio::time::sleep(REPEAT).await;
            send();
        });
    }
}
