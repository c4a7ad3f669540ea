//! The leader's interface to the network and IPAM plugins of its own host.

use std::collections::BTreeMap;
use std::net::IpAddr;

use async_trait::async_trait;
use ipnet::IpNet;
use swarm_wire::pb;

/// Each call has a time limit, and a slow plugin delays only the calls to itself.
#[async_trait]
pub trait NetworkPlugins: std::fmt::Debug + Send + Sync {
    /// Whether the managers allocate the addresses of this driver's networks, and not each node.
    async fn is_global(&self, driver: &str) -> Result<bool, Failure>;
    /// Returns the options with which the nodes create the network.
    async fn allocate_network(
        &self,
        id: &str,
        driver: &pb::Driver,
        subnets: &[(IpNet, Option<IpAddr>)],
    ) -> Result<BTreeMap<String, String>, Failure>;
    async fn free_network(&self, id: &str, driver: &str) -> Result<(), Failure>;
    /// The plugin chooses the subnet if `config` has none.
    async fn request_pool(
        &self,
        ipam: &pb::Driver,
        config: &pb::IpamConfig,
        v6: bool,
    ) -> Result<Pool, Failure>;
    async fn release_pool(&self, ipam: &str, pool: &str) -> Result<(), Failure>;
    async fn request_address(
        &self,
        ipam: &pb::Driver,
        pool: &str,
        wanted: Option<IpAddr>,
        is_gateway: bool,
    ) -> Result<IpAddr, Failure>;
    async fn release_address(&self, ipam: &str, pool: &str, address: IpAddr)
    -> Result<(), Failure>;
}

#[derive(Clone, Debug)]
pub struct Pool {
    pub id: String,
    pub subnet: IpNet,
    /// A gateway that the plugin has reserved unasked.
    pub gateway: Option<IpAddr>,
}

#[derive(Clone, Debug)]
pub struct Failure {
    /// Names the plugin.
    pub message: String,
    /// The plugin has answered with an error. Otherwise it is missing, silent or broken.
    pub is_refusal: bool,
}

impl Failure {
    pub(crate) fn new(message: impl ToString) -> Self {
        Self {
            message: message.to_string(),
            is_refusal: false,
        }
    }
}
