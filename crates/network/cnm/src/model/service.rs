use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use netstate::BalancePolicy;
use peers::ProxyHeader;

/// A service's own address on a network, and the tasks behind it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    pub address: IpAddr,
    pub policy: BalancePolicy,
    /// Healthy tasks by address, and whether they take packets to `address` without translation.
    pub backends: BTreeMap<IpAddr, bool>,
}

impl Service {
    /// Whether every backend can be reached without translation.
    pub fn is_direct(&self) -> bool {
        self.backends.values().all(|direct| *direct)
    }
}

/// Ports published through the routing mesh, and the tasks behind them. All nodes answer on these ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IngressPort {
    /// tcp, udp, sctp
    pub protocol: String,
    pub first: u16,
    pub last: u16,
    /// Healthy tasks by each of their addresses, and whether they answer a client through the node that it connected to.
    pub backends: BTreeMap<IpAddr, bool>,
    /// Tasks on this node, to which the host itself leads their share of the connections from outside.
    pub local: BTreeSet<IpAddr>,
    /// Tasks see the node's address instead of the client's.
    pub masquerade: bool,
    /// All connections of a client reach the same task.
    pub sticky: bool,
    /// Nodes answer only at their addresses in this subnet.
    pub bind: Option<IpNet>,
    /// Tasks that are reached through the proxy, and the header that they expect.
    pub proxied: BTreeMap<IpAddr, ProxyHeader>,
}

impl IngressPort {
    /// Whether `next` continues this range of ports with the same settings. Proxied ports are never merged.
    pub(crate) fn continues_with(&self, next: &IngressPort) -> bool {
        let without_ports = |port: &IngressPort| IngressPort {
            first: 0,
            last: 0,
            ..port.clone()
        };
        self.proxied.is_empty()
            && self.last.checked_add(1) == Some(next.first)
            && without_ports(self) == without_ports(next)
    }
}
