//! The daemon's network settings, from its flags and `daemon.json`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::IpNet;
use peers::News;
use serde::{Deserialize, Serialize};

use crate::driver::Firewall;
use crate::resolvers::Resolvers;
use crate::userland_proxy::{PortRelay, ProxyRelay};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Config {
    /// Directory of the stored state: `<data-root>/network`.
    pub dir: PathBuf,
    pub bridge: DefaultBridge,
    pub mtu: u32,
    #[serde(skip)]
    pub default_address_pools: Vec<ipam::DefaultPool>,
    /// Subnets that default pools must not overlap, besides those that the host has routes to.
    pub excluded: Vec<IpNet>,
    pub dns: Vec<String>,
    pub dns_options: Vec<String>,
    pub dns_search: Vec<String>,
    /// Addresses that `host-gateway` stands for; if empty, those of the default bridge.
    pub host_gateway: Vec<IpAddr>,
    pub firewall: Firewall,
    pub default_binding: IpAddr,
    /// The address of a service's port that is not bound to one.
    pub ingress_binding: IpAddr,
    /// Let packets between hosts take the [fast path](netstate::Row::FastPath) (`--fast-path`).
    pub fast_path: bool,
    /// Record flows also while nobody asks for them (`--flows`).
    pub flows: bool,
    /// Encrypt packets as Docker does also towards hosts with Pontoon (`--esp-format=docker`).
    pub docker_esp: bool,
    /// Options for new networks by driver (`--default-network-opt`).
    pub network_options: BTreeMap<String, BTreeMap<String, String>>,
    pub labels: Vec<String>,
    /// Without it, tasks that expect a PROXY header get no connections.
    #[serde(skip)]
    pub proxy_relay: Option<Arc<dyn ProxyRelay>>,
    /// Without it, ports that the kernel does not translate cannot be published.
    #[serde(skip)]
    pub port_relay: Option<Arc<dyn PortRelay>>,
    /// Without it, containers cannot resolve names.
    #[serde(skip)]
    pub resolvers: Option<Arc<dyn Resolvers>>,
    /// The controller only follows other hosts while the daemon is away. It creates no network, and leaves the flows to the daemon.
    pub is_follower: bool,
    /// The controller is another engine's plugin, and has only [host sides](crate::model::Role::HostSide). Its nftables tables
    /// get this name, because a daemon may run on the same host.
    #[serde(skip)]
    pub plugin_table: Option<&'static str>,
    /// The news of other hosts since the state was stored. A follower may have applied them already.
    #[serde(skip)]
    pub missed_news: Vec<News>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            dir: PathBuf::new(),
            bridge: DefaultBridge::default(),
            mtu: 1500,
            default_address_pools: Vec::new(),
            excluded: Vec::new(),
            dns: Vec::new(),
            dns_options: Vec::new(),
            dns_search: Vec::new(),
            host_gateway: Vec::new(),
            firewall: Firewall::default(),
            default_binding: Ipv4Addr::UNSPECIFIED.into(),
            ingress_binding: Ipv4Addr::UNSPECIFIED.into(),
            fast_path: true,
            flows: false,
            docker_esp: false,
            network_options: BTreeMap::new(),
            labels: Vec::new(),
            proxy_relay: None,
            port_relay: None,
            resolvers: None,
            is_follower: false,
            plugin_table: None,
            missed_news: Vec::new(),
        }
    }
}

impl Config {
    /// The network of containers that are created without `--network`.
    pub(crate) fn default_network(&self) -> &'static str {
        match self.bridge.disabled {
            true => "none",
            false => "bridge",
        }
    }

    /// The engine label `zone`; empty for none.
    pub(crate) fn zone(&self) -> &str {
        let zone = self.labels.iter().find_map(|l| l.strip_prefix("zone="));
        zone.unwrap_or_default()
    }
}

/// Settings of the network `bridge`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DefaultBridge {
    /// An existing bridge device with its addresses (`--bridge`).
    pub device: Option<String>,
    /// There is no default bridge (`--bridge=none`).
    pub disabled: bool,
    /// Address and prefix length of the bridge (`--bip`, `--bip6`).
    pub bip: Option<String>,
    pub bip6: Option<String>,
    /// These are leased (`--subnet-lease`): other hosts have no route to former ones.
    pub leased: bool,
    /// Range of containers' addresses (`--fixed-cidr`, `--fixed-cidr-v6`).
    pub fixed_cidr: Option<String>,
    pub fixed_cidr_v6: Option<String>,
    pub gateway: Option<IpAddr>,
    pub gateway_v6: Option<IpAddr>,
    pub ipv6: bool,
    /// Whether containers may reach each other.
    pub icc: bool,
    pub masquerade: bool,
}

impl Default for DefaultBridge {
    fn default() -> Self {
        Self {
            device: None,
            disabled: false,
            bip: None,
            bip6: None,
            leased: false,
            fixed_cidr: None,
            fixed_cidr_v6: None,
            gateway: None,
            gateway_v6: None,
            ipv6: false,
            icc: true,
            masquerade: true,
        }
    }
}
