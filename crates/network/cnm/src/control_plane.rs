//! The interface to whatever manages the networks that several hosts share: a swarm's managers, for example.
//!
//! A network's scope tells which control plane it belongs to. Local networks have none.

use std::collections::BTreeMap;
use std::net::IpAddr;

use async_trait::async_trait;
use engine_types::network::{CreateOptions, IPAMConfig, Inspect, PeerInfo};
use engine_types::pontoon::Encryption;
use engine_types::{Error, Result};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// Creates shared networks and allocates their addresses. Peers and names are exchanged by a [`peers::PeerExchange`].
#[async_trait]
pub trait ControlPlane: Send + Sync + 'static {
    /// Whether this node can create, list and remove shared networks. Workers of a swarm cannot: they only know the networks
    /// that they use.
    fn is_manager(&self) -> bool;

    /// Lists all shared networks; on a worker, none.
    async fn list(&self) -> Result<Vec<Inspect>>;

    /// Returns the id of the new network.
    async fn create(&self, name: &str, options: CreateOptions) -> Result<String>;

    async fn remove(&self, id: &str) -> Result<()>;

    /// Allocates addresses for a standalone container, one for each family that the network has. Returns none if each node
    /// allocates the network's addresses itself.
    async fn attach(
        &self,
        network: &str,
        container_id: &str,
        addresses: Vec<String>,
    ) -> Result<(SharedNetwork, Vec<IpNet>)>;

    async fn detach(&self, network_id: &str, container_id: &str) -> Result<()>;

    /// Nodes that have endpoints on the network.
    async fn peers(&self, network_id: &str) -> Vec<PeerInfo>;

    /// Addresses that are allocated on a network although no endpoint may have them, such as those of services.
    async fn reserved(&self, _network_id: &str) -> Vec<IpAddr> {
        Vec::new()
    }

    /// How packets of encrypted networks get to another host. The error says why they do not.
    async fn encryption(&self, _host: IpAddr) -> Result<Encryption> {
        Err(Error::unavailable("only swarms encrypt networks"))
    }

    /// Whether all traffic between hosts runs in the tunnel of `pontoon swarm anywhere`.
    fn is_anywhere(&self) -> bool {
        false
    }

    /// Describes the path to an address in that tunnel. The error says why there is none.
    async fn tunnel_path(&self, _host: IpAddr) -> Result<String> {
        Err(Error::unavailable("this host is in no swarm"))
    }

    /// The id of the network with this name, if a network can lose its name to another one.
    fn id_if_renamable(&self, _name: &str) -> Option<String> {
        None
    }

    /// Why this host cannot be in a swarm as well; `None` if it can.
    fn excludes_swarm(&self) -> Option<&'static str> {
        None
    }
}

/// A shared network as its control plane describes it to a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SharedNetwork {
    pub id: String,
    pub name: String,
    pub driver: String,
    pub created: String,
    pub internal: bool,
    pub attachable: bool,
    pub ingress: bool,
    pub enable_ipv6: bool,
    pub labels: BTreeMap<String, String>,
    pub options: BTreeMap<String, String>,
    pub subnets: Vec<Subnet>,
    /// If each node creates the network itself: the local network whose settings it uses.
    pub config_from: String,
    /// The settings of each subnet, with its range and auxiliary addresses.
    pub ipam: Vec<IPAMConfig>,
    /// The name and the options of a swarm network's IPAM plugin.
    #[serde(skip)]
    pub ipam_plugin: Option<(String, BTreeMap<String, String>)>,
    /// UDP port of the data path.
    pub vxlan_port: u16,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Subnet {
    pub subnet: IpNet,
    pub gateway: Option<IpAddr>,
    /// VXLAN network identifier; 0 if the subnet uses the first one of the network.
    pub vni: u32,
}
