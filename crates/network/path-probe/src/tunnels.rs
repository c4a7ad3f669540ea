//! The interface to the network controller.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use async_trait::async_trait;
use engine_types::Result;
use netstate::ethtool::Offload;
use netstate::{Mac, Ns};

/// What the checks need to know of this host's networks, and what they report. Implemented by the network controller and
/// by flannel's agent.
#[async_trait]
pub trait Tunnels: Send + Sync {
    /// Nodes that this host's networks send to from the tunnel address `own`, and the longest packet that they want to send.
    fn nodes(&self, own: IpAddr) -> BTreeMap<IpAddr, u32>;
    /// The nodes that packets were sent to since the last call; `None` if that is unknown.
    async fn busy_nodes(&self) -> Option<BTreeSet<IpAddr>> {
        None
    }

    /// Namespaces other than the host's that may remember the MTU of the path to a node.
    fn namespaces_to(&self, node: IpAddr) -> BTreeSet<Ns>;
    /// The way of encrypted networks to a node with this path MTU; `None` if it shares none with this host.
    fn encrypted_path(&self, node: IpAddr, mtu: u32) -> Option<InnerPath>;
    /// The longest packet that reaches a node has changed.
    fn report_path(&self, change: &PathChange);
    /// This node's endpoint on the ingress network, and other nodes'; `None` while it has none.
    fn ingress(&self) -> Option<Ingress>;
    /// Tunnel devices of this host.
    fn devices(&self) -> Vec<(Ns, String)>;
    fn disabled_offload(&self) -> Option<Offload>;
    /// Disables an offload on all present and future tunnel devices; `None` revokes this.
    async fn disable_offload(&self, offload: Option<Offload>) -> Result<()>;
    /// An offload stays disabled because packets to this node only arrive without it.
    fn report_offload(&self, node: IpAddr, offload: Offload);
}

/// The path MTU to a node, and the one before. Sizes are those of the tunnel's packets, with their IP header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PathChange {
    pub node: IpAddr,
    /// The longest packet that this host's networks want to send to the node.
    pub full: u32,
    /// The longest packet that arrives; at most `full`.
    pub mtu: u32,
    /// `mtu` of the previous measurement; `full` if this is the first.
    pub former: u32,
}

/// The path that packets take before they are encrypted. It begins in a namespace with a path MTU cache of its own.
#[derive(Clone, Debug)]
pub struct InnerPath {
    pub ns: Ns,
    /// This host's address in that namespace.
    pub own: IpAddr,
    /// The longest packet that still arrives once it is encrypted.
    pub mtu: u32,
}

/// Address and MAC address of an endpoint.
pub type Place = (IpAddr, Mac);

/// The endpoints that the nodes themselves have on the ingress network. With flannel, these are their VXLAN devices.
#[derive(Clone, Debug)]
pub struct Ingress {
    /// Namespace of this node's endpoint.
    pub ns: Ns,
    /// Name of the endpoint's interface in that namespace.
    pub link: String,
    pub own: Place,
    /// Endpoints of other nodes; those of tasks are not among them.
    pub others: BTreeMap<IpAddr, Mac>,
    /// Tunnel device of the ingress network.
    pub tunnel: Option<(Ns, String)>,
}
