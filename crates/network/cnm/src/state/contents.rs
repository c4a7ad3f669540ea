use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use dns::{Caches, Resolver, View};
use ipam::Pools;

use super::drivers::Drivers;
use super::ingress_ports::IngressPorts;
use super::networks::Networks;
use super::remote_endpoints::RemoteEndpoints;
use crate::driver::Host;
use crate::model::Sandbox;
use crate::ports::Ports;

/// Everything that this host knows about its networks.
pub(crate) struct State {
    pub drivers: Drivers,
    pub host: Host,
    /// The engine label `zone`; empty for none.
    pub zone: String,
    pub networks: Networks,
    /// By container.
    pub sandboxes: BTreeMap<String, Sandbox>,
    /// Other nodes of the swarm.
    pub nodes: BTreeSet<IpAddr>,
    /// Measured path MTUs of nodes that packets of full length do not or did not reach.
    pub path_mtus: BTreeMap<IpAddr, u32>,
    /// Endpoints on other hosts by network, which this host may not know yet.
    pub remote: BTreeMap<String, RemoteEndpoints>,
    pub pools: Pools,
    pub ports: Arc<Ports>,
    pub ingress_ports: IngressPorts,
    /// By container.
    pub resolvers: BTreeMap<String, RunningResolver>,
    /// Answers of the host's name servers.
    pub caches: Caches,
    /// See [`crate::Config::host_gateway`].
    pub host_gateway: Vec<IpAddr>,
}

/// The resolver of a sandbox. Dropping it stops it.
pub(crate) struct RunningResolver {
    pub _resolver: Resolver,
    /// The source of its answers. Replaced when the sandbox's networks change.
    pub view: Arc<ArcSwap<View>>,
    /// The ports that it listens on in the sandbox.
    pub udp_port: u16,
    pub tcp_port: u16,
}
