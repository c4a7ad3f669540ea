//! The agent: gets subnets for this host, and programs the routes to those of the others.
//!
//! While etcd or the API server is down, everything stays as it is.

use std::convert::Infallible;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use netstate::{ADDRESS_CHECK, Row, has_address};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep};
use tracing::{info, warn};

use crate::cloud::{self, CloudError};
use crate::config::{Backend, NetworkConfig};
use crate::env::EngineSettings;
use crate::error::Error;
use crate::interfaces::{self, InterfaceError, InterfaceRules};
use crate::key::KeyPair;
use crate::kubernetes::{Kubernetes, KubernetesSettings};
use crate::lease::{Leases, Subnets};
use crate::paths;
use crate::peers::Peers;
use crate::rows::{Firewall, Local, PublicAddresses, Site, vxlan};
use crate::state::AgentState;
use crate::store::{self, StoreLeases, StoreSettings};
use crate::underlay::Underlay;

/// Pause before the next attempt to do what the kernel refused.
const RETRY: Duration = Duration::from_secs(10);
/// How often to look whether somebody has changed this host's route in the cloud.
const CLOUD_CHECK: Duration = Duration::from_secs(10 * 60);

/// Where the network configuration and the leases are.
pub enum Source {
    Etcd {
        /// The first one that has the network configuration is used.
        stores: Vec<StoreSettings>,
        /// How long a lease stays after the host has gone.
        ttl: Duration,
    },
    Kubernetes(KubernetesSettings),
}

pub struct Settings {
    pub source: Source,
    /// That of the agent's `NetState`.
    pub mark: String,
    /// Whether an agent with this mark runs on this host.
    pub is_running: fn(&str) -> bool,
    pub interface: InterfaceRules,
    pub public: PublicAddresses,
    pub firewall: Firewall,
    /// What this host had last.
    pub previous: Option<EngineSettings>,
    /// File for this host's WireGuard key.
    pub wireguard_key: PathBuf,
    /// Carries the packets of backend `udp`.
    pub tunnel: tunnel::Supervisor,
}

enum Connected {
    Etcd(StoreLeases),
    Kubernetes(Kubernetes),
}

pub struct Agent {
    settings: Settings,
    state: AgentState,
    site: Arc<Site>,
    subnets: Subnets,
    source: Connected,
}

impl Agent {
    /// Waits for the network configuration and for subnets, and sets up this host's end of the data path.
    pub async fn start(settings: Settings, state: AgentState) -> Result<Self, Error> {
        let host = Host {
            settings: &settings,
            state: &state,
        };
        let (site, subnets, source) = match &settings.source {
            Source::Etcd { stores, ttl } => {
                let (store, config) = store::wait_for_config(stores, &state).await?;
                let site = host.wait_for_site(config, settings.public).await?;
                let previous = settings.previous.as_ref().map(EngineSettings::subnets);
                let leases =
                    StoreLeases::acquire(store, site.clone(), previous, *ttl, &state).await?;
                (site, leases.own.subnets, Connected::Etcd(leases))
            }
            Source::Kubernetes(wanted) => {
                let (cluster, public) = Kubernetes::join(wanted, settings.public, &state).await?;
                let site = host.wait_for_site(cluster.config.clone(), public).await?;
                (site, cluster.subnets, Connected::Kubernetes(cluster))
            }
        };
        state.set_waiting(None);
        let Underlay { link, mtu, .. } = &site.local.underlay;
        info!(interface = link, mtu, backend = ?site.config.backend, "network configuration found");
        if let Err(error) = host.set_up(&site, subnets).await {
            if let Connected::Etcd(leases) = source {
                leases.own.give_up().await;
            }
            return Err(error);
        }
        Ok(Self {
            settings,
            state,
            site,
            subnets,
            source,
        })
    }

    pub fn config(&self) -> &NetworkConfig {
        &self.site.config
    }

    pub fn engine_settings(&self) -> EngineSettings {
        EngineSettings::new(
            self.subnets,
            self.site.mtu(),
            self.settings.firewall.masquerade,
        )
    }

    /// Follows the leases of the other hosts. Returns only if this host has lost its own.
    pub async fn run(self) -> Result<Infallible, Error> {
        let Self {
            settings,
            state,
            site,
            subnets,
            source,
        } = self;
        let (public, wanted_public) = watch::channel(site.local.public);
        let (found, leases) = watch::channel(None);
        let (site, sites) = watch::channel(site);
        let source = async {
            match source {
                Connected::Etcd(etcd) => etcd.follow(&state, sites.clone(), found).await,
                Connected::Kubernetes(cluster) => {
                    cluster.follow(&state, sites.clone(), found, &public).await
                }
            }
        };
        let host = Host {
            settings: &settings,
            state: &state,
        };
        tokio::select! {
            failed = source => failed,
            failed = host.keep(site, subnets, leases, wanted_public) => failed,
            never = paths::follow(&state, sites.clone()) => Ok(never),
        }
    }
}

/// The kernel's side of an agent.
struct Host<'a> {
    settings: &'a Settings,
    state: &'a AgentState,
}

impl Host<'_> {
    async fn keep(
        &self,
        sites: watch::Sender<Arc<Site>>,
        subnets: Subnets,
        mut leases: watch::Receiver<Option<Leases>>,
        public: watch::Receiver<PublicAddresses>,
    ) -> Result<Infallible, Error> {
        let mut peers = Peers {
            state: self.state,
            tunnel: &self.settings.tunnel,
            outdated: [].into(),
        };
        let [mut retry, mut address_check] = [RETRY, ADDRESS_CHECK].map(interval);
        for timer in [&mut retry, &mut address_check] {
            timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        }
        let mut cloud = interval_at(Instant::now() + CLOUD_CHECK, CLOUD_CHECK);
        let mut site = sites.borrow().clone();
        let mut is_waiting = false;
        loop {
            tokio::select! {
                Ok(()) = leases.changed() => {}
                _ = retry.tick(), if !peers.outdated.is_empty() => {}
                _ = address_check.tick() => {
                    let public = *public.borrow();
                    let moved = self.follow_address(&site, subnets, public).await;
                    match &moved {
                        Err(error) => self.state.set_waiting(Some(format!("this host has no usable address: {error}"))),
                        Ok(_) if is_waiting => self.state.set_waiting(None),
                        Ok(_) => {}
                    }
                    is_waiting = moved.is_err();
                    let Ok(Some(moved)) = moved else { continue };
                    site = moved;
                    sites.send_replace(site.clone());
                    // Which hosts are on its link, for one, may have changed.
                    peers.outdated.extend(self.state.facts.borrow().peers.keys().cloned());
                }
                _ = cloud.tick() => {
                    if let Err(error) = route_in_cloud(&site, subnets).await {
                        warn!(%error, "cannot check this host's route in the cloud");
                    }
                    continue;
                }
            }
            let Some(leases) = leases.borrow_and_update().clone() else {
                continue;
            };
            peers.update(&site, subnets, &leases).await;
            if !self.state.is_ready() {
                // Routes to hosts that have gone while this agent was stopped.
                self.state.kernel.remove_leftovers().await?;
                self.state.facts.send_modify(|facts| facts.is_ready = true);
            }
        }
    }

    /// Moves the data path if the interface has lost its address, or the host has another public one.
    async fn follow_address(
        &self,
        former: &Site,
        subnets: Subnets,
        public: PublicAddresses,
    ) -> Result<Option<Arc<Site>>, Error> {
        let Local {
            underlay,
            public: former_public,
            ..
        } = &former.local;
        let used = subnets
            .iter()
            .filter_map(|subnet| underlay.address(subnet.addr().is_ipv6()));
        if public == *former_public && Vec::from_iter(used).into_iter().all(has_address) {
            return Ok(None);
        }
        let site = self.find_site(former.config.clone(), public).await?;
        if public == *former_public && site.local.underlay == *underlay {
            return Ok(None);
        }
        // While a VPN restarts, the same rules may find the interface of the default route.
        let is_public =
            |ip| [public.v4.map(IpAddr::from), public.v6.map(IpAddr::from)].contains(&Some(ip));
        let is_chosen = self.settings.interface.is_chosen()
            || underlay.addresses.iter().any(|own| is_public(own.addr()));
        if is_chosen && public == *former_public && site.local.underlay.link != underlay.link {
            return Err(Error::InterfaceGone(underlay.link.clone()));
        }
        self.set_up(&site, subnets).await?;
        let addresses = &site.local.underlay.addresses;
        info!(?addresses, public = %site.attributes.public_ip, "this host's address has changed");
        Ok(Some(site))
    }

    /// At boot, the chosen interface may come later than the agent.
    async fn wait_for_site(
        &self,
        config: NetworkConfig,
        public: PublicAddresses,
    ) -> Result<Arc<Site>, Error> {
        loop {
            match self.find_site(config.clone(), public).await {
                Err(Error::Interface(error @ InterfaceError::NoMatch)) => {
                    self.state.set_waiting(Some(error.to_string()));
                }
                found => return found,
            }
            sleep(ADDRESS_CHECK).await;
        }
    }

    async fn find_site(
        &self,
        config: NetworkConfig,
        public: PublicAddresses,
    ) -> Result<Arc<Site>, Error> {
        let Self { settings, state } = self;
        let rules = InterfaceRules {
            public: public.v4.map(IpAddr::from).or(public.v6.map(IpAddr::from)),
            ..settings.interface.clone()
        };
        let (link, addresses) = interfaces::find(&rules)?;
        let found = state.kernel.link(&link).await?;
        let mtu = found.ok_or_else(|| Error::InterfaceGone(link.clone()))?.mtu;
        let mut local = Local {
            mark: settings.mark.clone(),
            underlay: Underlay {
                link,
                mtu,
                addresses,
            },
            public,
            firewall: settings.firewall,
            key: None,
            macs: [None; 2],
        };
        match &config.backend {
            Backend::WireGuard(_) => {
                let file = &settings.wireguard_key;
                local.key =
                    Some(KeyPair::load(file).map_err(|error| Error::Key(file.clone(), error))?);
            }
            Backend::Vxlan(options) => {
                for (v6, mac) in [false, true].into_iter().zip(&mut local.macs) {
                    let device = state.kernel.link(&vxlan::device(options, v6)).await?;
                    let device = device.filter(|device| device.local == local.underlay.address(v6));
                    *mac = device.and_then(|device| device.mac);
                }
            }
            _ => {}
        }
        Ok(Arc::new(Site::new(config, local)?))
    }

    /// Sets up this host's end of the data path.
    async fn set_up(&self, site: &Arc<Site>, subnets: Subnets) -> Result<(), Error> {
        let Self { settings, state } = self;
        let kernel = &state.kernel;
        kernel
            .own_routes_to(site.config.networks().collect())
            .await?;
        let rows = site.own_rows(subnets);
        for row in &rows {
            // flannel leaves its device behind when it stops.
            if let Row::Link(link) = row
                && let Some(found) = kernel.link(&link.name).await?
                && found.alias != settings.mark
            {
                if (settings.is_running)(&found.alias) {
                    return Err(Error::DeviceInUse(link.name.clone()));
                }
                kernel.take_over_link(&link.name).await?;
            }
        }
        kernel.set("own", rows).await?;
        route_in_cloud(site, subnets).await?;
        state
            .facts
            .send_modify(|facts| facts.own = Some((site.clone(), subnets)));
        Ok(())
    }
}

async fn route_in_cloud(site: &Site, subnets: Subnets) -> Result<(), CloudError> {
    for ((network, subnet), address) in site
        .config
        .networks()
        .zip(subnets.iter())
        .zip(site.local.underlay.address(false))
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
