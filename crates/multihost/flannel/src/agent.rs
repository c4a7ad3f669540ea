//! The agent: gets subnets for this host, and programs the routes to those of the others.
//!
//! While etcd or the API server is down, everything stays as it is.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::info;

use crate::env::EngineSettings;
use crate::error::Error;
use crate::host::Host;
use crate::identity::FURTHER;
use crate::key::KeyPair;
use crate::kubernetes::Kubernetes;
use crate::lease::Subnets;
use crate::marks;
use crate::paths;
use crate::reachability::Witnesses;
use crate::rows::Site;
use crate::settings::{Joined, Settings};
use crate::state::AgentState;
use crate::store::StoreLeases;
use crate::underlay::Underlay;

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
    pub async fn run(self) -> Result<!, Error> {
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
