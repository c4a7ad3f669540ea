//! The settings of an agent, and what follows from them before it changes anything.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use crate::config::NetworkConfig;
use crate::env::EngineSettings;
use crate::error::Error;
use crate::identity::Identity;
use crate::interfaces::InterfaceRules;
use crate::kubernetes::{Kubernetes, KubernetesSettings};
use crate::lease::Subnets;
use crate::rows::{Firewall, PublicAddresses, Site};
use crate::state::AgentState;
use crate::store::{self, StoreSettings};

#[derive(Clone, Copy)]
pub struct IptablesSettings {
    /// Whether to accept the cluster's packets in the chain FORWARD.
    pub forward: bool,
    /// The time between two checks of the rules.
    pub resync: Duration,
}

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
