//! The interface to network and IPAM plugins (remote drivers), which run in processes of their own.
//! The crate `plugin-client` implements it.
//!
//! A plugin does I/O, so it is not a [`Driver`]. Its answers are stored with the network and the endpoint. From then on the
//! driver that [`Plugins::driver`] returns derives rows from them like any other.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use engine_types::{ErrorKind, Result};
use ipnet::IpNet;
use netstate::Mac;
use tokio::sync::watch;

use crate::driver::Driver;
use crate::model::{Endpoint, Joined, Mapping, Network, SandboxSpec, Scope};

/// Finds and activates plugins. A slow plugin delays only the calls to itself.
#[async_trait]
pub trait Plugins: Send + Sync + 'static {
    /// The driver that derives rows from the plugin's answers. The plugin need not run.
    fn driver(&self, name: &str, scope: Scope) -> Arc<dyn Driver>;
    /// The one name of a plugin that users can write in several ways.
    fn full_name(&self, name: &str) -> String;
    /// Fires when a plugin may have restarted.
    fn changes(&self) -> watch::Receiver<()>;
    /// An activated network plugin whose capabilities are known.
    async fn network(&self, name: &str) -> Result<Arc<dyn NetworkPlugin>>;
    async fn ipam(&self, name: &str) -> Result<Arc<dyn IpamPlugin>>;
}

/// Docker's remote network driver protocol.
#[async_trait]
pub trait NetworkPlugin: Send + Sync + 'static {
    /// `Local` or `Global`.
    fn scope(&self) -> Scope;
    /// Grows when the plugin restarts.
    fn activation(&self) -> u64;
    /// Whether its networks reach other hosts, so that it has to know the swarm's nodes.
    fn is_multi_host(&self) -> bool;
    /// Tells the plugin that a node has joined or left.
    async fn discover(&self, node: &Node, present: bool) -> Result<()>;
    /// Returns for IPv4 and IPv6 whether the network needs no gateway address.
    async fn skips_gateway(&self, network: &Network) -> Result<(bool, bool)>;
    /// The call of a swarm's leader for a new network, with its subnets and gateways. Returns the options for the nodes. A refusal
    /// has the kind `Forbidden`, here and in [`Self::free_network`].
    async fn allocate_network(
        &self,
        id: &str,
        options: &BTreeMap<String, String>,
        subnets: &[(IpNet, Option<IpAddr>)],
    ) -> Result<BTreeMap<String, String>>;
    async fn free_network(&self, id: &str) -> Result<()>;
    async fn create_network(&self, network: &Network) -> Result<()>;
    async fn delete_network(&self, id: &str) -> Result<()>;
    /// Sends the endpoint's addresses. Returns those that the plugin has added.
    async fn create_endpoint(&self, endpoint: &Endpoint, spec: &SandboxSpec) -> Result<Assigned>;
    /// After an error, the endpoint has not joined, or has left again.
    async fn join(&self, endpoint: &Endpoint, sandbox: &Path, spec: &SandboxSpec)
    -> Result<Answer>;
    /// Tells the plugin that the endpoint gives its sandbox the default route. Returns the ports that the plugin publishes.
    async fn program(&self, endpoint: &Endpoint, spec: &SandboxSpec) -> Result<Vec<Mapping>>;
    async fn revoke(&self, endpoint: &Endpoint) -> Result<()>;
    async fn leave(&self, endpoint: &Endpoint) -> Result<()>;
    async fn delete_endpoint(&self, endpoint: &Endpoint) -> Result<()>;
}

/// A node of the swarm.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Node {
    pub address: IpAddr,
    /// Whether it is this node.
    pub own: bool,
}

/// Addresses that a plugin gives an endpoint which was created without them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Assigned {
    pub ipv4: Option<IpNet>,
    pub ipv6: Option<IpNet>,
    pub mac: Option<Mac>,
}

/// The answer to a join.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Answer {
    pub joined: Joined,
    /// Name for the interface, without its number.
    pub prefix: String,
}

/// Docker's IPAM plugin protocol.
#[async_trait]
pub trait IpamPlugin: Send + Sync + 'static {
    /// Grows when the plugin restarts.
    fn activation(&self) -> u64;
    /// Whether a request for an endpoint's address has to contain its MAC address.
    fn requires_mac(&self) -> bool;
    /// Whether the plugin wants all pools and addresses requested again after it or this daemon has restarted.
    fn requires_replay(&self) -> bool;
    /// Returns the same plugin, whose refusals can be told from other failures by their kind.
    fn with_refusals_as(&self, kind: ErrorKind) -> Box<dyn IpamPlugin>;
    async fn address_space(&self, scope: Scope) -> Result<String>;
    async fn request_pool(&self, request: PoolRequest<'_>) -> Result<GivenPool>;
    async fn release_pool(&self, id: &str) -> Result<()>;
    async fn request_address(&self, request: AddressRequest<'_>) -> Result<IpNet>;
    async fn release_address(&self, pool: &str, address: IpAddr) -> Result<()>;
}

/// A request for a subnet. The plugin chooses what is empty.
#[derive(Clone, Debug)]
pub struct PoolRequest<'a> {
    pub address_space: &'a str,
    pub options: Option<&'a BTreeMap<String, String>>,
    pub subnet: &'a str,
    pub range: &'a str,
    pub v6: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct GivenPool {
    pub id: String,
    pub subnet: IpNet,
    pub gateway: Option<IpAddr>,
}

#[derive(Clone, Debug, Default)]
pub struct AddressRequest<'a> {
    pub pool: &'a str,
    pub wanted: Option<IpAddr>,
    pub purpose: Purpose<'a>,
}

/// What an address is requested for.
#[derive(Clone, Debug, Default)]
pub enum Purpose<'a> {
    Gateway,
    /// `--aux-address`
    #[default]
    Reserved,
    Endpoint {
        /// Name of the container.
        name: &'a str,
        mac: Option<Mac>,
    },
    /// Any address on a swarm's network.
    Swarm {
        /// `--ipam-opt`
        options: &'a BTreeMap<String, String>,
        is_gateway: bool,
    },
}
