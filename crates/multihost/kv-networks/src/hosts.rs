//! The hosts that are present: a key for each name, which goes with the host's lease.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use engine_types::{Error, Result};
use ipnet::IpNet;
use kv::{Entry, Expected, Lease, Store};
use serde::{Deserialize, Serialize};

use crate::errors;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The engine's id, which stays when the host gets another name.
    pub id: String,
    /// Where other hosts send tunnelled packets to.
    pub address: IpAddr,
    /// The kernel's boot id, which tells a host with a new address from a clone.
    #[serde(default)]
    pub boot: String,
    /// The host's own networks when its daemon started, which default subnets avoid.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<IpNet>,
}

impl disk::json::Record for Host {
    const FORMAT: u32 = 1;
}

/// The directory of all hosts.
#[derive(Clone)]
pub struct Hosts {
    pub store: Arc<dyn Store>,
    pub directory: String,
}

impl Hosts {
    /// All hosts that are present, by name.
    pub async fn list(&self) -> Result<BTreeMap<String, Host>> {
        let entries = self.store.list(&self.directory).await;
        let entries = entries.map_err(errors::from_store)?;
        Ok(entries.iter().filter_map(read).collect())
    }

    pub async fn ids(&self) -> Result<BTreeSet<String>> {
        Ok(self
            .list()
            .await?
            .into_values()
            .map(|host| host.id)
            .collect())
    }

    /// Registers a host under its name. Fails if another host has the same name or id. A host at another address is another
    /// one until its records have expired, unless it has not booted since.
    pub async fn register(&self, name: &str, host: &Host, lease: &Lease) -> Result<()> {
        let key = format!("{}/{name}", self.directory);
        let mut expected = Expected::Absent;
        let hosts = self.store.list(&self.directory).await;
        for entry in hosts.map_err(errors::from_store)? {
            let Some((other_name, other)) = read(&entry) else {
                continue;
            };
            let is_own =
                other.id == host.id && (other.address == host.address || other.boot == host.boot);
            if is_own && other_name == name {
                // From before the daemon was restarted, or the host was moved.
                expected = Expected::Version(entry.version);
            } else if other.id == host.id && other.address != host.address {
                return Err(Error::conflict(format!(
                    "host {other_name} at {} has the same engine id: waiting for its record to expire, in case that was \
                     this host's address. If one host is a clone, delete the file engine-id in its data root",
                    other.address
                )));
            } else if other_name == name {
                return Err(Error::conflict(format!(
                    "the host at {} is called {name} as well: each host needs a name of its own",
                    other.address
                )));
            }
        }
        let value = disk::json::encode(host, None).unwrap_or_default();
        let put = self.store.put(&key, &value, expected, Some(lease)).await;
        put.map(drop).map_err(errors::from_store)
    }
}

/// A host and its name.
pub fn read(entry: &Entry) -> Option<(String, Host)> {
    let name = entry.key.rsplit('/').next()?.to_owned();
    Some((name, disk::json::decode(&entry.value).ok()?))
}
