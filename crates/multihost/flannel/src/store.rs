//! Leases in etcd: keeps this host's there, and reports those of the others.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use kv::{Entry, Event, RollbackFilter, Store};
use netstate::ADDRESS_CHECK;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep};
use tracing::{debug, warn};

use crate::choice::{Choice, choose};
use crate::config::NetworkConfig;
use crate::error::Error;
use crate::lease::{Attributes, Leases, Subnets};
use crate::own_lease::{LEASES, OwnLease, parse};
use crate::rows::Site;
use crate::state::AgentState;

/// Pause before the next attempt to start, or to do what the store refused.
const START_RETRY: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(10);
/// When to announce this host's lease again: milliseconds after the start, and the time between later announcements.
const FIRST_ANNOUNCEMENT: Range<u64> = 5_000..10_000;
const ANNOUNCEMENT: Duration = Duration::from_secs(60 * 60);

pub type StoreSettings = (kv::Location, kv::Options);

pub struct StoreLeases {
    settings: StoreSettings,
    store: Arc<dyn Store>,
    /// This host as its lease describes it.
    site: Arc<Site>,
    pub own: OwnLease,
}

impl StoreLeases {
    /// Leases subnets, and waits for the store while it is unavailable.
    pub async fn acquire(
        settings: StoreSettings,
        site: Arc<Site>,
        previous: Option<Subnets>,
        ttl: Duration,
        state: &AgentState,
    ) -> Result<Self, Error> {
        let store = open(&settings)?;
        let own = loop {
            match OwnLease::acquire(store.clone(), &site, previous, ttl).await {
                Err(Error::Store(error @ kv::Error::Unavailable(_))) => {
                    state.set_waiting(Some(format!("no subnet yet: {error}")));
                    sleep(retry::jittered(START_RETRY)).await;
                }
                result => break result?,
            }
        };
        Ok(Self {
            settings,
            store,
            site,
            own,
        })
    }

    /// Returns only if this host has lost its lease.
    pub async fn follow(
        mut self,
        state: &AgentState,
        mut sites: watch::Receiver<Arc<Site>>,
        leases: watch::Sender<Option<Leases>>,
    ) -> Result<!, Error> {
        let mut watch = self.store.watch(LEASES);
        let [mut retry, mut check] = [RETRY; 2].map(interval);
        for timer in [&mut retry, &mut check] {
            timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        }
        let first = Duration::from_millis(rand::random_range(FIRST_ANNOUNCEMENT));
        let mut announcement = interval_at(Instant::now() + first, ANNOUNCEMENT);
        let mut filter = RollbackFilter::default();
        loop {
            let (store, key) = (self.store.clone(), self.own.key());
            let events = tokio::select! {
                event = watch.next() => {
                    state.set_waiting(None);
                    let latest = sites.borrow().clone();
                    self.check_own(&event, &latest).await?;
                    filter.pass(event)
                }
                events = filter.settled() => events,
                _ = retry.tick() => {
                    self.own.retry().await;
                    continue;
                }
                // A watch does not tell that it is interrupted.
                answer = async { check.tick().await; store.get(&key).await } => {
                    state.set_waiting(answer.err().map(|error| error.to_string()));
                    continue;
                }
                Ok(()) = sites.changed() => {
                    let site = sites.borrow_and_update().clone();
                    match self.move_to(site).await {
                        Ok(()) => watch = self.store.watch(LEASES),
                        Err(error @ Error::Lost(_)) => return Err(error),
                        Err(error) => {
                            debug!(%error, "cannot write this host's new address into its lease yet");
                            sleep(ADDRESS_CHECK).await;
                            sites.mark_changed();
                        }
                    }
                    continue;
                }
                _ = announcement.tick() => {
                    if let Err(error) = self.own.announce().await {
                        debug!(%error, "cannot announce this host's lease again");
                        announcement.reset_after(RETRY);
                    }
                    continue;
                }
            };
            leases.send_modify(|leases| {
                for event in events {
                    self.apply(event, leases.get_or_insert_default());
                }
            });
        }
    }

    fn apply(&self, event: Event, leases: &mut Leases) {
        let other = |entry: Entry| {
            let lease = parse(&entry)
                .map(Arc::new)
                .ok_or("its lease is invalid".into());
            (entry.key != self.own.key()).then(|| (entry.key.into(), lease))
        };
        match event {
            Event::Complete(entries) => *leases = entries.into_iter().filter_map(other).collect(),
            Event::Put(entry) => leases.extend(other(entry)),
            Event::Deleted(key) => drop(leases.remove(key.as_str())),
        }
    }

    async fn move_to(&mut self, site: Arc<Site>) -> Result<(), Error> {
        // The connections from the former address are dead.
        let store = open(&self.settings)?;
        // The next attempt begins at another server, in case this one hangs.
        self.settings.0.servers.rotate_left(1);
        self.own.move_to(store.clone(), &site).await?;
        (self.site, self.store) = (site, store);
        Ok(())
    }

    /// Writes this host's lease again if an event shows that it is gone or out of date.
    async fn check_own(&mut self, event: &Event, latest: &Site) -> Result<(), Error> {
        let key = self.own.key();
        let own = match event {
            Event::Complete(entries) => entries.iter().find(|entry| entry.key == key),
            Event::Put(entry) if entry.key == key => Some(entry),
            Event::Deleted(deleted) if *deleted == key => None,
            _ => return Ok(()),
        };
        match own.and_then(|entry| Some((entry, parse(entry)?))) {
            None => self.own.lease_again().await,
            Some((_, lease))
                if [&self.site, latest]
                    .iter()
                    .any(|site| lease.attributes.is_same_host(&site.attributes)) => {}
            // A store that was restored from a backup may have a former address of this host.
            Some((entry, _)) if self.own.is_newer_than(entry) => {
                if let Err(error) = self.own.move_to(self.store.clone(), &self.site).await {
                    warn!(%error, "cannot write this host's address into its lease");
                }
            }
            Some(_) => return Err(Error::Lost(self.own.subnets)),
        }
        Ok(())
    }
}

/// Reads without leasing: the subnets that this host would get, its present lease, and the others'.
pub async fn peek(
    settings: &StoreSettings,
    site: &Site,
    previous: Option<Subnets>,
) -> Result<(Subnets, Option<Attributes>, Leases), Error> {
    let entries = open(settings)?.list(LEASES).await?;
    let mut leases = Vec::from_iter(entries.iter().filter_map(parse));
    let own = leases
        .iter()
        .find(|lease| lease.attributes.is_same_host(&site.attributes));
    let own = own.or_else(|| leases.iter().find(|lease| Some(lease.subnets) == previous));
    let announced = own.map(|lease| lease.attributes.clone());
    loop {
        let choice = choose(&site.config, &leases, &site.attributes, previous, |_| 0)?;
        let (Choice::Keep(subnets) | Choice::Take(subnets) | Choice::Release(subnets)) = choice;
        leases.retain(|lease| lease.subnets != subnets);
        if choice != Choice::Release(subnets) {
            let others = leases
                .into_iter()
                .map(|lease| (lease.subnets.to_string().into(), Ok(Arc::new(lease))));
            return Ok((subnets, announced, others.collect()));
        }
    }
}

fn open((location, options): &StoreSettings) -> Result<Arc<dyn Store>, Error> {
    kv::open(location, options).map_err(Error::Open)
}

/// Returns the network configuration, and the first store that has it.
pub async fn wait_for_config(
    all: &[StoreSettings],
    state: &AgentState,
) -> Result<(StoreSettings, NetworkConfig), Error> {
    let stores: Vec<_> = all.iter().map(open).collect::<Result<_, _>>()?;
    loop {
        let mut problems = Vec::new();
        let mut has_failed = false;
        for (settings, store) in all.iter().zip(&stores) {
            let problem = match store.get("config").await {
                Ok(None) => "the key config does not exist".to_owned(),
                Ok(Some(entry)) => {
                    match NetworkConfig::parse(&String::from_utf8_lossy(&entry.value)) {
                        Ok(config) => return Ok((settings.clone(), config)),
                        Err(error) => error.to_string(),
                    }
                }
                // The stores are APIs of the same servers, so the first failure names the cause.
                Err(_) if has_failed => continue,
                Err(error) => {
                    has_failed = true;
                    error.to_string()
                }
            };
            problems.push(format!("{}: {problem}", settings.0));
        }
        let problems = problems.join("; ");
        state.set_waiting(Some(format!("no network configuration yet: {problems}")));
        sleep(retry::jittered(START_RETRY)).await;
    }
}
