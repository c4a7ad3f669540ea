use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use crate::keys::Keys;
use crate::lease::Renew;
use crate::watch::changes;
use crate::{Entry, Error, Event, Expected, Lease, Result, Store, Watch};

/// How often watches look for keys whose lease has expired.
const EXPIRY_CHECK: Duration = Duration::from_millis(100);

/// A store inside this process, for tests. Clones share their keys, but each clone can be cut off alone.
#[derive(Clone)]
pub struct Memory {
    shared: Arc<Mutex<Shared>>,
    /// The number of the last change.
    changed: watch::Sender<u64>,
    is_down: watch::Sender<bool>,
    delay: watch::Sender<Duration>,
}

#[derive(Default)]
struct Shared {
    revision: u64,
    entries: BTreeMap<String, Entry>,
    /// When each lease expires, and how long it lasts.
    leases: BTreeMap<String, (Instant, Duration)>,
    requests: u64,
}

impl Default for Memory {
    fn default() -> Self {
        Self {
            shared: Arc::default(),
            changed: watch::Sender::new(0),
            is_down: watch::Sender::new(false),
            delay: watch::Sender::default(),
        }
    }
}

impl Memory {
    /// Another host's connection to the same store.
    pub fn another_host(&self) -> Self {
        Self {
            is_down: watch::Sender::new(false),
            delay: watch::Sender::default(),
            ..self.clone()
        }
    }

    /// From now on, every request of this host fails and its watches stand still; or all works again.
    pub fn set_down(&self, is_down: bool) {
        self.is_down.send_replace(is_down);
    }

    /// From now on, this host's `list`, `put` and `delete` take this long to reach the store.
    pub fn set_delay(&self, delay: Duration) {
        self.delay.send_replace(delay);
    }

    async fn travel(&self) {
        let delay = *self.delay.borrow();
        if !delay.is_zero() {
            sleep(delay).await;
        }
    }

    /// Number of requests so far, without those of watches.
    pub fn requests(&self) -> u64 {
        self.lock().requests
    }

    fn request(&self) -> Result<MutexGuard<'_, Shared>> {
        if *self.is_down.borrow() {
            return Err(Error::Unavailable("connection refused".to_owned()));
        }
        let mut shared = self.lock();
        shared.requests += 1;
        Ok(shared)
    }

    /// Removes what has expired first.
    fn lock(&self) -> MutexGuard<'_, Shared> {
        let mut shared = self.shared.lock();
        let now = Instant::now();
        shared.leases.retain(|_, (expires, _)| *expires > now);
        let Shared {
            entries, leases, ..
        } = &mut *shared;
        let before = entries.len();
        entries.retain(|_, e| e.lease.as_ref().is_none_or(|l| leases.contains_key(l)));
        if entries.len() != before {
            self.count_change(&mut shared);
        }
        shared
    }

    fn count_change(&self, shared: &mut Shared) -> u64 {
        shared.revision += 1;
        self.changed.send_replace(shared.revision);
        shared.revision
    }

    fn below(&self, directory: &str) -> Vec<Entry> {
        let start = Keys::new("", "").directory(directory);
        let shared = self.lock();
        let entries = shared.entries.values();
        entries
            .filter(|e| e.key.starts_with(&start))
            .cloned()
            .collect()
    }

    async fn follow(self, directory: String, events: mpsc::Sender<Event>) -> Result<()> {
        let (mut changed, mut is_down) = (self.changed.subscribe(), self.is_down.subscribe());
        let _ = is_down.wait_for(|down| !down).await;
        let mut known = self.below(&directory);
        let _ = events.send(Event::Complete(known.clone())).await;
        loop {
            tokio::select! {
                _ = changed.changed() => {}
                () = sleep(EXPIRY_CHECK) => {}
                _ = is_down.wait_for(|down| *down) => return Ok(()),
                () = events.closed() => return Ok(()),
            }
            let present = self.below(&directory);
            for event in changes(&known, &present) {
                let _ = events.send(event).await;
            }
            known = present;
        }
    }
}

fn check(found: Option<&Entry>, expected: Expected) -> Result<()> {
    let fits = match expected {
        Expected::Anything => true,
        Expected::Absent => found.is_none(),
        Expected::Version(version) => found.is_some_and(|entry| entry.version == version),
    };
    fits.then_some(()).ok_or(Error::Conflict)
}

#[async_trait]
impl Store for Memory {
    async fn get(&self, key: &str) -> Result<Option<Entry>> {
        Ok(self.request()?.entries.get(key).cloned())
    }

    async fn list(&self, directory: &str) -> Result<Vec<Entry>> {
        self.travel().await;
        drop(self.request()?);
        Ok(self.below(directory))
    }

    async fn put(
        &self,
        key: &str,
        value: &[u8],
        expected: Expected,
        lease: Option<&Lease>,
    ) -> Result<u64> {
        self.travel().await;
        let key = Keys::new("", "").stored(key)?;
        let mut shared = self.request()?;
        check(shared.entries.get(&key), expected)?;
        let lease = lease.map(|lease| lease.id().to_owned());
        if lease
            .as_ref()
            .is_some_and(|id| !shared.leases.contains_key(id))
        {
            return Err(Error::LeaseExpired);
        }
        let version = shared.revision + 1;
        let entry = Entry {
            key: key.clone(),
            value: value.to_vec(),
            version,
            lease,
        };
        shared.entries.insert(key, entry);
        Ok(self.count_change(&mut shared))
    }

    async fn delete(&self, key: &str, expected: Expected) -> Result<()> {
        self.travel().await;
        let mut shared = self.request()?;
        check(shared.entries.get(key), expected)?;
        if shared.entries.remove(key).is_some() {
            self.count_change(&mut shared);
        }
        Ok(())
    }

    async fn lease(&self, ttl: Duration) -> Result<Lease> {
        let mut shared = self.request()?;
        shared.revision += 1;
        let id = shared.revision.to_string();
        shared
            .leases
            .insert(id.clone(), (Instant::now() + ttl, ttl));
        Ok(Lease::start(id, ttl, self.clone()))
    }

    async fn remaining(&self, entry: &Entry) -> Result<Option<Duration>> {
        let shared = self.request()?;
        let lease = entry.lease.as_ref().and_then(|id| shared.leases.get(id));
        Ok(lease.map(|(expires, _)| expires.duration_since(Instant::now())))
    }

    fn watch(&self, directory: &str) -> Watch {
        let (store, directory) = (self.clone(), directory.to_owned());
        Watch::start(move |events| store.clone().follow(directory.clone(), events))
    }
}

#[async_trait]
impl Renew for Memory {
    async fn renew(&self, lease: &str) -> Result<()> {
        let mut shared = self.request()?;
        let (expires, ttl) = shared.leases.get_mut(lease).ok_or(Error::LeaseExpired)?;
        *expires = Instant::now() + *ttl;
        Ok(())
    }

    async fn revoke(&self, lease: &str) -> Result<()> {
        if let Some((expires, _)) = self.request()?.leases.get_mut(lease) {
            *expires = Instant::now();
        }
        self.request().map(drop)
    }
}
