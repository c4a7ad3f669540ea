//! This host's own lease in the store.

use std::sync::Arc;
use std::time::Duration;

use kv::{Entry, Expected, Store};
use tracing::{info, warn};

use crate::choice::{Choice, choose};
use crate::error::Error;
use crate::lease::{Lease, Subnets};
use crate::rows::Site;

/// Directory of all hosts' leases in the store.
pub const LEASES: &str = "subnets";
/// How often another host may be faster with a free subnet.
const RACES: usize = 10;

pub struct OwnLease {
    store: Arc<dyn Store>,
    pub subnets: Subnets,
    /// What other hosts need to know, as JSON.
    value: Vec<u8>,
    /// The store's version of this host's last write.
    version: u64,
    /// `None` for a reservation: an administrator made the lease, and it has no end.
    lease: Option<kv::Lease>,
    ttl: Duration,
    /// Whether the subnets were free before.
    is_new: bool,
    /// Whether the lease is gone and could not be made again.
    is_lost: bool,
}

impl OwnLease {
    /// Leases subnets: those that this host has already, those that it had last, or free ones.
    pub async fn acquire(
        store: Arc<dyn Store>,
        site: &Site,
        previous: Option<Subnets>,
        ttl: Duration,
    ) -> Result<Self, Error> {
        let value = serde_json::to_vec(&site.attributes).unwrap_or_default();
        for _ in 0..RACES {
            let entries = store.list(LEASES).await?;
            let leases: Vec<Lease> = entries.iter().filter_map(parse).collect();
            let entry = |subnets| entries.iter().find(|entry| entry.key == key(subnets));
            let choice = choose(&site.config, &leases, &site.attributes, previous, |count| {
                rand::random_range(0..count)
            })?;
            let (subnets, expected, is_reserved) = match choice {
                Choice::Take(subnets) => (subnets, Expected::Absent, false),
                Choice::Keep(subnets) => {
                    let Some(entry) = entry(subnets) else {
                        continue;
                    };
                    let expected = Expected::Version(entry.version);
                    (subnets, expected, entry.lease.is_none())
                }
                Choice::Release(subnets) => {
                    info!(%subnets, "this host's lease does not fit the network configuration: deleting it");
                    if let Some(entry) = entry(subnets) {
                        let expected = Expected::Version(entry.version);
                        store.delete(&entry.key, expected).await?;
                    }
                    continue;
                }
            };
            let lease = match is_reserved {
                true => None,
                false => Some(store.lease(ttl).await?),
            };
            let key = key(subnets);
            let put = store.put(&key, &value, expected, lease.as_ref());
            match put.await {
                Ok(version) => {
                    info!(%subnets, reserved = is_reserved, "subnet leased");
                    return Ok(Self {
                        store,
                        subnets,
                        value,
                        version,
                        lease,
                        ttl,
                        is_new: expected == Expected::Absent,
                        is_lost: false,
                    });
                }
                Err(kv::Error::Conflict) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(Error::Races)
    }

    pub fn key(&self) -> String {
        key(self.subnets)
    }

    /// Ends the lease if the subnets were free before: nobody has an address from them yet.
    pub async fn give_up(mut self) {
        if self.is_new
            && let Some(lease) = self.lease.take()
        {
            lease.revoke().await;
        }
    }

    /// Leases the same subnets again, because containers have addresses from them. The lease expired while the store could
    /// not be reached, or somebody deleted it.
    pub async fn lease_again(&mut self) {
        warn!(subnets = %self.subnets, "the lease was gone: leasing the same subnet again");
        let (store, key) = (self.store.clone(), self.key());
        let leased = async {
            let lease = store.lease(self.ttl).await?;
            let put = store.put(&key, &self.value, Expected::Absent, Some(&lease));
            put.await.map(|version| (lease, version))
        };
        match leased.await {
            Ok((lease, version)) => {
                (self.lease, self.version, self.is_lost) = (Some(lease), version, false)
            }
            // The next event tells whose it is.
            Err(kv::Error::Conflict) => self.is_lost = false,
            Err(error) => {
                warn!(%error, "cannot lease the subnet: trying again later");
                self.is_lost = true;
            }
        }
    }

    /// Writes this host's present address into its lease.
    pub async fn move_to(&mut self, store: Arc<dyn Store>, site: &Site) -> Result<(), Error> {
        let (key, value) = (
            self.key(),
            serde_json::to_vec(&site.attributes).unwrap_or_default(),
        );
        let is_own = |entry: &Entry| [&self.value, &value].contains(&&entry.value);
        let expected = match store.get(&key).await? {
            None => Expected::Absent,
            Some(entry) if is_own(&entry) || self.is_newer_than(&entry) => {
                Expected::Version(entry.version)
            }
            Some(_) => return Err(Error::Lost(self.subnets)),
        };
        let lease = match self.lease {
            Some(_) => Some(store.lease(self.ttl).await?),
            None => None,
        };
        self.version = store.put(&key, &value, expected, lease.as_ref()).await?;
        // It has no key any more.
        if let Some(former) = std::mem::replace(&mut self.lease, lease) {
            former.detach();
        }
        (self.store, self.value, self.is_lost) = (store, value, false);
        Ok(())
    }

    /// Whether this host has written its lease after this entry: the store was restored from a backup.
    pub fn is_newer_than(&self, entry: &Entry) -> bool {
        entry.version < self.version
    }

    pub async fn retry(&mut self) {
        if self.is_lost {
            self.lease_again().await;
        }
    }

    /// Writes the lease once more, unchanged. flanneld 0.18 to 0.21.2 misses a lease that is written in the same moment as another
    /// one, and adds no route until it is written again.
    pub async fn announce(&self) -> kv::Result<()> {
        let key = self.key();
        match self.store.get(&key).await {
            Ok(Some(entry)) if entry.value == self.value => {
                let (expected, lease) = (Expected::Version(entry.version), self.lease.as_ref());
                let put = self.store.put(&key, &self.value, expected, lease);
                put.await.map(drop)
            }
            other => other.map(drop),
        }
    }
}

/// The lease stays for the rest of its time.
impl Drop for OwnLease {
    fn drop(&mut self) {
        if let Some(lease) = self.lease.take() {
            lease.detach();
        }
    }
}

fn key(subnets: Subnets) -> String {
    format!("{LEASES}/{subnets}")
}

pub fn parse(entry: &Entry) -> Option<Lease> {
    let name = entry.key.strip_prefix(LEASES)?.strip_prefix('/')?;
    Lease::parse(name, std::str::from_utf8(&entry.value).ok()?)
}
