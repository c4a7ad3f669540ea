use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipam::Pools;

use super::drivers::Drivers;
use super::ingress_ports::IngressPorts;
use super::networks::Networks;
use super::remote_endpoints::RemoteEndpoints;
use crate::driver::Host;
use crate::model::{Filtering, Sandbox};
use crate::ports::Ports;
use crate::resolvers::Resolver;

/// Everything that this host knows about its networks.
pub(crate) struct State {
    pub drivers: Drivers,
    pub host: Host,
    /// The engine label `zone`; empty for none.
    pub zone: String,
    pub hostname: String,
    /// The job of the kernel's policy filters, for each network that has them.
    pub filtering: BTreeMap<String, Filtering>,
    /// The labels of services, by the names of their tasks' containers. They are known before the sandboxes.
    pub service_labels: BTreeMap<String, policy::Labels>,
    pub networks: Networks,
    /// By container.
    pub sandboxes: BTreeMap<String, Sandbox>,
    /// Other nodes of the swarm.
    pub nodes: BTreeSet<IpAddr>,
    /// Measured path MTUs of nodes that packets of full length do not or did not reach.
    pub path_mtus: BTreeMap<IpAddr, u32>,
    /// Endpoints on other hosts by network, which this host may not know yet.
    pub remote: BTreeMap<String, RemoteEndpoints>,
    /// The networks on which another host has announced a [routed client](peers::NameRecord::is_routed_client).
    pub with_routed_clients: BTreeSet<String>,
    /// The ids of the endpoints whose address another host has taken.
    pub lost_endpoints: BTreeSet<String>,
    pub pools: Pools,
    pub ports: Arc<Ports>,
    pub ingress_ports: IngressPorts,
    /// By container.
    pub resolvers: imbl::OrdMap<String, Arc<Resolver>>,
    /// See [`crate::Config::host_gateway`].
    pub host_gateway: Vec<IpAddr>,
}
