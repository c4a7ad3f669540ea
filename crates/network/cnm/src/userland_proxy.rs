//! The interface to the crate `userland-proxy`: processes that forward connections where the kernel
//! alone cannot. They keep running while the daemon is stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use async_trait::async_trait;
use engine_types::Result;
use ipnet::Ipv4Net;
use netstate::{HostFilters, RELAYED_CLIENTS, Row};
use peers::ProxyHeader;
use serde::{Deserialize, Serialize};

/// Adds PROXY headers to connections to published ports of services. It listens in the node's ingress sandbox.
#[async_trait]
pub trait ProxyRelay: std::fmt::Debug + Send + Sync + 'static {
    /// Starts, moves or stops the process. `sandbox` is the ingress sandbox's namespace, if there is one, and `wanted` says
    /// whether a published port needs the process. Returns once it listens.
    async fn keep(&self, sandbox: Option<PathBuf>, wanted: bool) -> Result<()>;
}

/// Forwards connections to published ports that the kernel does not translate: those at the host's IPv6 addresses if the
/// container has only IPv4, and all of them if the daemon may not add NAT rules.
#[async_trait]
pub trait PortRelay: std::fmt::Debug + Send + Sync + 'static {
    /// Serves these ports and no others. On failure the former ones are still served.
    async fn serve(&self, ports: BTreeSet<RelayedPort>) -> Result<()>;
}

/// Forwards connections from an address and port of the host to those of a container.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RelayedPort {
    pub protocol: String,
    pub at: SocketAddr,
    pub to: SocketAddr,
    /// For a service's port: the network namespace in which to connect.
    pub ingress_sandbox: Option<PathBuf>,
    /// Only connections with [`netstate::ADMITTED_LABEL`] may pass.
    #[serde(default)]
    pub is_filtered: bool,
    /// IPv6 clients are to reach the container from [`RELAY_SOURCES`].
    #[serde(default)]
    pub has_source_nat: bool,
    /// A client has to pass the host's IPv4 input rules, because these have no counterpart for IPv6.
    #[serde(default)]
    pub must_pass_ipv4_input_rules: bool,
    /// A client has to pass the host's IPv4 forward rules, because these have no counterpart for IPv6.
    #[serde(default)]
    pub must_pass_ipv4_forward_rules: bool,
}

/// The state of the rules that lead relayed IPv6 clients through the host's forward rules.
#[derive(Default)]
pub(crate) struct RelayFilter {
    /// The host's rules when the rows were last made.
    pub seen: HostFilters,
    /// It stays set, because a firewall has no rules for a moment while it reloads.
    pub has_had_ipv6_rules: bool,
    /// The rows that the kernel has, by owner. Each network is one.
    pub rows: BTreeMap<String, Vec<Row>>,
    pub has_failed: bool,
    /// For `docker info`.
    pub warnings: Vec<String>,
}

/// The most ports of services that IPv6 clients reach through the relay. Each costs a socket.
pub(crate) const MAX_SERVICE_PORTS: usize = 4096;

/// The host's own addresses from which the relay connects to a container. A rule replaces their prefix by that of [`RELAYED_CLIENTS`].
pub const RELAY_SOURCES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(127, 6, 0, 0), 16);

/// Returns a client's address in [`RELAY_SOURCES`].
pub fn relay_source(client: IpAddr) -> Ipv4Addr {
    RELAY_SOURCES.network() | (relayed_address(client) & RELAY_SOURCES.hostmask())
}

/// Returns a client's address in [`RELAYED_CLIENTS`]. It is the same on all nodes, so that sticky services stay sticky.
pub fn relayed_address(client: IpAddr) -> Ipv4Addr {
    let hosts = RELAYED_CLIENTS.hostmask().to_bits() - 1;
    Ipv4Addr::from_bits(RELAYED_CLIENTS.addr().to_bits() + fold(client) % hosts)
}

/// The bits of the proxy's packet marks that contain the version of the header.
pub const HEADER_BITS: u32 = 3;

/// Mark of the proxy's packets to tasks that expect this header, or none.
pub fn mark(header: Option<ProxyHeader>) -> u32 {
    match header {
        Some(ProxyHeader::V1) => 1,
        Some(ProxyHeader::V2) => 2,
        None => 3,
    }
}

/// Adds the client to the upper bits of the mark, so that all connections of a client can reach the same task.
pub fn mark_for(header: Option<ProxyHeader>, client: IpAddr) -> u32 {
    fold(client) << 2 | mark(header)
}

fn fold(address: IpAddr) -> u32 {
    match address {
        IpAddr::V4(ip) => ip.to_bits(),
        IpAddr::V6(ip) => {
            let bits = ip.to_bits();
            (bits ^ bits >> 32 ^ bits >> 64 ^ bits >> 96) as u32
        }
    }
}

/// Port in the ingress sandbox where the proxy accepts connections that are to get this header. Nothing else listens there.
pub fn proxy_port(header: ProxyHeader) -> u16 {
    match header {
        ProxyHeader::V1 => 1,
        ProxyHeader::V2 => 2,
    }
}
