//! The agent: gets subnets for this host, and programs the routes to those of the others.
//!
//! While etcd or the API server is down, everything stays as it is.

use std::convert::Infallible;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::info;

use crate::config::NetworkConfig;
use crate::env::EngineSettings;
use crate::error::Error;
use crate::firewall::IptablesSettings;
use crate::host::Host;
use crate::interfaces::InterfaceRules;
use crate::key::KeyPair;
use crate::kubernetes::{Kubernetes, KubernetesSettings};
use crate::lease::Subnets;
use crate::marks::{self, FURTHER, Identity};
use crate::paths;
use crate::reachability::Witnesses;
use crate::rows::{Firewall, PublicAddresses, Site};
use crate::state::AgentState;
use crate::store::{self, StoreLeases, StoreSettings};
use crate::underlay::Underlay;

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

/// A source that has given the network configuration.
pub enum Joined {
    Etcd(StoreSettings, Duration),
    Kubernetes(Kubernetes),
}

pub struct Settings {
    pub source: Source,
    pub identity: Identity,
    pub interface: InterfaceRules,
    pub public: PublicAddresses,
    pub firewall: Firewall,
    /// `None` leaves iptables alone.
    pub iptables: Option<IptablesSettings>,
    /// The `subnet.env` of the last run, or empty.
    pub previous: String,
    /// File for this host's WireGuard key.
    pub wireguard_key: PathBuf,
    /// The socket of the process for backend `udp`: for the host's first network, and for a further one.
    pub tunnel_sockets: [PathBuf; 2],
    /// The arguments with which this program runs that process.
    pub tunnel_arguments: Vec<OsString>,
}

impl Settings {
    /// Waits for the network configuration, and changes nothing.
    pub(crate) async fn join(&self, state: &AgentState) -> Result<(Joined, NetworkConfig), Error> {
        match &self.source {
            Source::Etcd { stores, ttl } => {
                let (store, config) = store::wait_for_config(stores, state).await?;
                Ok((Joined::Etcd(store, *ttl), config))
            }
            Source::Kubernetes(wanted) => {
                let cluster = Kubernetes::join(wanted, self.public, state).await?;
                let config = cluster.config.clone();
                Ok((Joined::Kubernetes(cluster), config))
            }
        }
    }

    pub(crate) fn previous_subnets(&self) -> Option<Subnets> {
        EngineSettings::parse(&self.previous).map(|previous| previous.subnets())
    }

    pub(crate) fn for_engine(&self, site: &Site, subnets: Subnets) -> EngineSettings {
        let previous = EngineSettings::parse(&self.previous);
        let mtu = previous.map_or(site.mtu(), |previous| site.mtu_after(previous.mtu));
        EngineSettings::new(subnets, mtu, self.firewall.masquerade)
    }
}

enum Connected {
    Etcd(StoreLeases),
    Kubernetes(Kubernetes),
}

pub struct Agent {
    host: Host,
    site: Arc<Site>,
    subnets: Subnets,
    source: Connected,
    witnesses: Witnesses,
    lock: JoinSet<()>,
}

impl Agent {
    /// Waits for the network configuration and for subnets, and sets up this host's end of the data path.
    pub async fn start(settings: Settings, state: AgentState) -> Result<Self, Error> {
        let (mut joined, config) = settings.join(&state).await?;
        let (mark, lock) = marks::claim(&settings, &config).await?;
        state.kernel.set_mark(mark.clone()).await?;
        let host = Host {
            settings,
            state,
            mark,
            read_key: KeyPair::load,
        };
        let site = host.wait_for_site(&config, &mut joined).await?;
        let witnesses = Witnesses::before_any_change(&host.state, &config).await?;
        let (subnets, source) = match joined {
            Joined::Etcd(store, ttl) => {
                let previous = host.settings.previous_subnets();
                let leases =
                    StoreLeases::acquire(store, site.clone(), previous, ttl, &host.state).await?;
                (leases.own.subnets, Connected::Etcd(leases))
            }
            Joined::Kubernetes(cluster) => (cluster.subnets, Connected::Kubernetes(cluster)),
        };
        let Underlay { link, mtu, .. } = &site.local.underlay;
        let addresses = site.local.underlay.sources();
        info!(interface = link, ?addresses, mtu, backend = ?config.backend, "network configuration found");
        if let Err(error) = host.take_over(&site, subnets).await {
            if let Connected::Etcd(leases) = source {
                leases.own.give_up().await;
            }
            return Err(error);
        }
        host.state.set_waiting(None);
        Ok(Self {
            host,
            site,
            subnets,
            source,
            witnesses,
            lock,
        })
    }

    pub fn engine_settings(&self) -> EngineSettings {
        self.host.settings.for_engine(&self.site, self.subnets)
    }

    /// Returns the text of `subnet.env`.
    pub fn subnet_env(&self) -> String {
        let end = if self.site.local.is_first {
            ""
        } else {
            FURTHER
        };
        self.engine_settings().subnet_env(&self.site.config) + end
    }

    /// Follows the leases of the other hosts. Returns only if this host has lost its own.
    pub async fn run(self) -> Result<Infallible, Error> {
        let Self {
            host,
            site,
            subnets,
            source,
            witnesses,
            lock: _lock,
        } = self;
        let state = &host.state;
        let (public, wanted_public) = watch::channel(site.local.public);
        let (found, leases) = watch::channel(None);
        let (site, sites) = watch::channel(site);
        let source = async {
            match source {
                Connected::Etcd(etcd) => etcd.follow(state, sites.clone(), found).await,
                Connected::Kubernetes(cluster) => {
                    cluster.follow(state, sites.clone(), found, &public).await
                }
            }
        };
        tokio::select! {
            failed = source => failed,
            failed = host.keep(site, subnets, leases, wanted_public) => failed,
            never = paths::follow(state, sites.clone()) => Ok(never),
            never = witnesses.follow(state, subnets) => Ok(never),
        }
    }
}
