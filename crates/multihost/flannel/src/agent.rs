//! The agent: leases subnets for this host, and programs the routes to those of the others.
//!
//! It follows the leases in the store and declares rows for each. While the store is down, everything stays as it is.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kv::{Entry, Event, RollbackFilter, Store};
use netstate::{ADDRESS_CHECK, NetState, Row, has_address};
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep};
use tracing::{debug, info, warn};

use crate::cloud::{self, CloudError};
use crate::config::{Backend, NetworkConfig};
use crate::env::EngineSettings;
use crate::error::Error;
use crate::interfaces::{self, InterfaceRules};
use crate::key::KeyPair;
use crate::lease::Subnets;
use crate::own_lease::{LEASES, OwnLease, parse};
use crate::peers::Peers;
use crate::rows::{Firewall, PublicAddresses, Site};
use crate::underlay::Underlay;

/// Pause before the next attempt to read the configuration, or to do what the store or the kernel refused.
const CONFIG_RETRY: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(10);
/// How often to look whether somebody has changed this host's route in the cloud.
const CLOUD_CHECK: Duration = Duration::from_secs(10 * 60);
/// When to announce this host's lease again: milliseconds after the start, and the time between later announcements.
const FIRST_ANNOUNCEMENT: Range<u64> = 5_000..10_000;
const ANNOUNCEMENT: Duration = Duration::from_secs(60 * 60);

pub type StoreSettings = (kv::Location, kv::Options);

pub struct Settings {
    /// Stores that may have the network configuration. The first one that has it is used.
    pub stores: Vec<StoreSettings>,
    pub interface: InterfaceRules,
    pub public: PublicAddresses,
    pub firewall: Firewall,
    /// What this host had last.
    pub previous: Option<EngineSettings>,
    /// File for this host's WireGuard key.
    pub wireguard_key: PathBuf,
    /// Carries the packets of backend `udp`.
    pub tunnel: tunnel::Supervisor,
    /// How long a lease stays after the host has gone.
    pub ttl: Duration,
}

pub struct Agent {
    site: Arc<Site>,
    store: Arc<dyn Store>,
    /// For a move to another address.
    store_settings: StoreSettings,
    interface: InterfaceRules,
    public: PublicAddresses,
    kernel: NetState,
    own: OwnLease,
    peers: Peers,
}

impl Agent {
    /// Waits for the network configuration, leases subnets and sets up this host's end of the data path.
    pub async fn start(settings: Settings, kernel: NetState) -> Result<Self, Error> {
        let stores = settings
            .stores
            .iter()
            .map(open)
            .collect::<Result<Vec<_>, _>>()?;
        let (chosen, config) = wait_for_config(&stores).await;
        let store = stores[chosen].clone();
        let underlay = find_underlay(&settings.interface, &kernel).await?;
        info!(interface = underlay.link, mtu = underlay.mtu, backend = ?config.backend, "network configuration found");
        let key = match config.backend {
            Backend::WireGuard(_) => {
                let file = settings.wireguard_key;
                Some(KeyPair::load(&file).map_err(|error| Error::Key(file, error))?)
            }
            _ => None,
        };
        let site = Site::new(config, underlay, settings.public, settings.firewall, key)?;
        let previous = settings.previous.map(|previous| previous.subnets());
        let own = OwnLease::acquire(store.clone(), &site, previous, settings.ttl).await?;
        if let Err(error) = set_up(&site, own.subnets, &kernel).await {
            own.give_up().await;
            return Err(error);
        }
        let site = Arc::new(site);
        Ok(Self {
            peers: Peers::new(site.clone(), kernel.clone(), settings.tunnel),
            site,
            store,
            store_settings: settings.stores[chosen].clone(),
            interface: settings.interface,
            public: settings.public,
            kernel,
            own,
        })
    }

    pub fn config(&self) -> &NetworkConfig {
        &self.site.config
    }

    pub fn engine_settings(&self) -> EngineSettings {
        EngineSettings::new(
            self.own.subnets,
            self.site.mtu(),
            self.site.firewall.masquerade,
        )
    }

    /// Follows the leases of the other hosts. Returns only if this host has lost its own.
    pub async fn run(&mut self) -> Result<Infallible, Error> {
        let mut watch = self.store.watch(LEASES);
        let mut retry = interval(RETRY);
        retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut cloud = interval_at(Instant::now() + CLOUD_CHECK, CLOUD_CHECK);
        let first = Duration::from_millis(rand::random_range(FIRST_ANNOUNCEMENT));
        let mut announcement = interval_at(Instant::now() + first, ANNOUNCEMENT);
        let mut address_check = interval(ADDRESS_CHECK);
        address_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut filter, mut is_first) = (RollbackFilter::default(), true);
        loop {
            let events = tokio::select! {
                event = watch.next() => {
                    self.check_own(&event).await?;
                    filter.pass(event)
                }
                events = filter.settled() => events,
                _ = retry.tick() => {
                    self.own.retry().await;
                    self.peers.retry().await;
                    continue;
                }
                _ = address_check.tick() => {
                    match self.follow_address().await {
                        Ok(false) => {}
                        Ok(true) => watch = self.store.watch(LEASES),
                        Err(error @ Error::Lost(_)) => return Err(error),
                        Err(error) => debug!(%error, "this host's address is gone, and it cannot use another one yet"),
                    }
                    continue;
                }
                _ = cloud.tick() => {
                    if let Err(error) = route_in_cloud(&self.site, self.own.subnets).await {
                        warn!(%error, "cannot check this host's route in the cloud");
                    }
                    continue;
                }
                _ = announcement.tick() => {
                    self.own.announce().await;
                    continue;
                }
            };
            for event in events {
                match event {
                    Event::Complete(entries) => {
                        self.replace_all(entries).await;
                        if std::mem::take(&mut is_first) {
                            // Routes to hosts that have gone while this agent was stopped.
                            self.kernel.remove_leftovers().await?;
                        }
                    }
                    Event::Put(entry) => self.update(entry).await,
                    Event::Deleted(key) => self.peers.remove(&key).await,
                }
            }
            self.peers.configure_tunnel().await;
        }
    }

    /// Moves the lease and the data path to the interface's new address, if it has lost its former one. Returns whether it has.
    async fn follow_address(&mut self) -> Result<bool, Error> {
        let used = self
            .site
            .config
            .networks()
            .filter_map(|network| self.site.underlay.address(network.addr().is_ipv6()));
        if Vec::from_iter(used).into_iter().all(has_address) {
            return Ok(false);
        }
        let underlay = find_underlay(&self.interface, &self.kernel).await?;
        if underlay == self.site.underlay {
            return Ok(false);
        }
        let site = Arc::new(self.site.at(underlay, self.public)?);
        // The connections from the former address are dead.
        let store = open(&self.store_settings)?;
        self.own.move_to(store.clone(), &site).await?;
        set_up(&site, self.own.subnets, &self.kernel).await?;
        info!(addresses = ?site.underlay.addresses, "this host's address has changed");
        self.peers.move_to(site.clone()).await;
        (self.site, self.store) = (site, store);
        Ok(true)
    }

    /// Writes this host's lease again if an event shows that it is gone or out of date.
    async fn check_own(&mut self, event: &Event) -> Result<(), Error> {
        let key = self.own.key();
        let own = match event {
            Event::Complete(entries) => entries.iter().find(|entry| entry.key == key),
            Event::Put(entry) if entry.key == key => Some(entry),
            Event::Deleted(deleted) if *deleted == key => None,
            _ => return Ok(()),
        };
        match own.and_then(|entry| Some((entry, parse(entry)?))) {
            None => self.own.lease_again().await,
            Some((_, lease)) if lease.attributes.is_same_host(&self.site.attributes) => {}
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

    async fn replace_all(&mut self, entries: Vec<Entry>) {
        let present: BTreeSet<&String> = entries.iter().map(|entry| &entry.key).collect();
        let gone: Vec<String> = self
            .peers
            .keys()
            .filter(|key| !present.contains(key))
            .collect();
        for key in gone {
            self.peers.remove(&key).await;
        }
        for entry in entries {
            self.update(entry).await;
        }
    }

    async fn update(&mut self, entry: Entry) {
        match parse(&entry) {
            None => {
                warn!(key = entry.key, "ignoring an invalid lease");
                self.peers.remove(&entry.key).await;
            }
            Some(lease) if lease.subnets != self.own.subnets => {
                self.peers.update(entry.key, lease).await
            }
            Some(_) => {}
        }
    }
}

fn open((location, options): &StoreSettings) -> Result<Arc<dyn Store>, Error> {
    kv::open(location, options).map_err(Error::Open)
}

async fn find_underlay(rules: &InterfaceRules, kernel: &NetState) -> Result<Underlay, Error> {
    let (link, addresses) = interfaces::find(rules)?;
    let mtu = kernel.mtu(&link).await?;
    let mtu = mtu.ok_or_else(|| Error::InterfaceGone(link.clone()))?;
    Ok(Underlay {
        link,
        mtu,
        addresses,
    })
}

/// Sets up this host's end of the data path.
async fn set_up(site: &Site, subnets: Subnets, kernel: &NetState) -> Result<(), Error> {
    let networks = site.config.networks().collect();
    kernel.own_routes_to(networks).await?;
    let rows = site.own_rows(subnets);
    for row in &rows {
        // flannel leaves its device behind when it stops.
        if let Row::Link(link) = row {
            kernel.take_over_link(&link.name).await?;
        }
    }
    kernel.set("own", rows).await?;
    Ok(route_in_cloud(site, subnets).await?)
}

async fn route_in_cloud(site: &Site, subnets: Subnets) -> Result<(), CloudError> {
    for ((network, subnet), address) in site
        .config
        .networks()
        .zip(subnets.iter())
        .zip(site.underlay.address(false))
    {
        let target = cloud::Target {
            network,
            subnet,
            address,
        };
        cloud::ensure_route(&site.config.backend, target).await?;
    }
    Ok(())
}

/// Also returns the index of the store that has it.
async fn wait_for_config(stores: &[Arc<dyn Store>]) -> (usize, NetworkConfig) {
    let mut last = String::new();
    loop {
        let mut problem = "no store has the key config".to_owned();
        for (index, store) in stores.iter().enumerate() {
            match store.get("config").await {
                Ok(None) => {}
                Ok(Some(entry)) => {
                    match NetworkConfig::parse(&String::from_utf8_lossy(&entry.value)) {
                        Ok(config) => return (index, config),
                        Err(error) => problem = error.to_string(),
                    }
                }
                Err(error) => problem = error.to_string(),
            }
        }
        if problem != last {
            warn!(problem, "waiting for the network configuration");
            last = problem;
        }
        sleep(CONFIG_RETRY).await;
    }
}
