//! Writes this host's endpoints to the store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kv::{Entry, Expected, Lease, Store};
use peers::{Identity, LocalEndpoints, NameRecord, RemoteEndpoint};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

use crate::hosts::Host;
use crate::reservations::EndpointId;

pub const DIRECTORY: &str = "endpoints";

/// Pause before a write is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// An endpoint as its host describes it to others.
#[derive(Serialize, Deserialize)]
pub struct Record {
    /// The host's id.
    pub host: String,
    pub peer: RemoteEndpoint,
    pub names: Option<NameRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Box<Identity>>,
}

impl disk::json::Record for Record {
    const FORMAT: u32 = 1;
}

pub fn read(entry: &Entry) -> Option<Record> {
    disk::json::decode(&entry.value).ok()
}

pub struct Publisher {
    store: Arc<dyn Store>,
    host: Host,
    /// This host's endpoints, for the other hosts; `None` until they are known.
    announced: watch::Sender<Option<LocalEndpoints>>,
}

impl Publisher {
    pub fn new(store: Arc<dyn Store>, host: Host) -> Self {
        Self {
            store,
            host,
            announced: watch::Sender::default(),
        }
    }

    pub fn set_endpoints(&self, local: &LocalEndpoints) {
        self.announced.send_replace(Some(local.clone()));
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
