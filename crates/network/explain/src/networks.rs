//! The interface to the network controller.

use std::collections::BTreeSet;
use std::net::IpAddr;

use async_trait::async_trait;
use engine_types::Result;
use engine_types::pontoon::Encryption;
use ipnet::IpNet;
use netstate::{Ns, Row};
use peers::RemoteEndpoint;

/// What the network controller knows that a diagnosis needs.
#[async_trait]
pub trait Networks: Send + Sync {
    /// Whether the container also has links and routes of Docker's, which are unknown here.
    fn is_dockers(&self, _container: &str) -> bool {
        false
    }

    /// The sandbox that a container's packets leave from: its own, or the one that it shares. `None` if it does not run.
    fn sandbox(&self, container: &str) -> Option<Sandbox>;
    /// The route from that sandbox to an address, by the network that the address is on, else by the one that gives the default
    /// route. `None` if there is neither.
    fn route(&self, container: &str, to: IpAddr) -> Option<Route>;
    /// What the policies of that sandbox and of the address's owner say to a connection; nothing if they have none.
    async fn decisions(
        &self,
        container: &str,
        to: IpAddr,
        protocol: u8,
        port: u16,
    ) -> Vec<Decision>;
    /// Whether that sandbox's policy refuses lookups of this outside name.
    fn refuses_lookup(&self, container: &str, name: &str) -> bool;
    /// How packets of an encrypted network get to another host. The error says why they do not.
    async fn encryption(&self, host: IpAddr) -> Result<Encryption>;
    /// Whether all traffic between hosts runs in the tunnel of `pontoon swarm anywhere`.
    fn is_anywhere(&self) -> bool;
    /// Describes the path to an address in that tunnel. The error says why there is none.
    async fn tunnel_path(&self, host: IpAddr) -> Result<String>;
}

#[derive(Clone, Debug)]
pub struct Sandbox {
    /// Name of the container that owns the sandbox, without slash.
    pub name: String,
    /// `None` if it is the host's.
    pub ns: Option<Ns>,
    pub has_resolver: bool,
    /// Endpoints on networks that the user chose; the one on the gateway bridge is not among them.
    pub endpoints: Vec<Endpoint>,
}

#[derive(Clone, Debug)]
pub struct Endpoint {
    pub network_id: String,
    /// Name of the network.
    pub network: String,
    pub addresses: Vec<IpAddr>,
    /// All subnets of the network.
    pub subnets: Vec<IpNet>,
}

#[derive(Clone, Debug)]
pub struct Route {
    /// Name of the network.
    pub network: String,
    pub driver: String,
    /// The network connects containers of several hosts.
    pub multi_host: bool,
    /// It encrypts their packets between the hosts.
    pub encrypted: bool,
    /// The sandbox's own addresses on the network, with the subnet's prefix length.
    pub from: Vec<IpNet>,
    pub to: Destination,
    /// The container at either end whose address another host has taken.
    pub lost_by: Option<String>,
    /// The address to reach. For a service's virtual IP, the address of one of its backends.
    pub address: IpAddr,
    /// Number of the service's backends, if the address asked for is a virtual IP.
    pub backends: Option<usize>,
    /// The network's containers cannot reach each other: their bridge ports are isolated.
    pub isolated: bool,
    /// The namespace of the network's VXLAN sockets if its packets can take the [fast path](Row::FastPath), or why they cannot. `None`
    /// without tunnels.
    pub fast_path: Option<Result<netstate::Ns, &'static str>>,
    /// Kernel objects that the path needs.
    pub rows: BTreeSet<Row>,
}

/// What a policy says to a connection.
#[derive(Clone, Debug)]
pub enum Decision {
    Passes(String),
    Dropped {
        text: String,
        advice: String,
    },
    /// This host does not know the policy.
    Unknown(String),
}

/// Who has the address.
#[derive(Clone, Debug)]
pub enum Destination {
    /// A container on this host, by name.
    Local(String),
    /// An endpoint on another host.
    Remote(RemoteEndpoint),
    /// The network's gateway.
    Gateway,
    /// An address outside the network.
    Outside,
    /// Nobody, as far as is known.
    Unknown,
}

/// A container that the engine knows, running or not.
#[derive(Clone, Copy, Debug)]
pub struct Container<'a> {
    pub id: &'a str,
    /// Name without slash.
    pub name: &'a str,
}

#[derive(Clone, Copy, Debug)]
pub enum Target<'a> {
    Container(Container<'a>),
    /// A name or an address.
    Named(&'a str),
}
