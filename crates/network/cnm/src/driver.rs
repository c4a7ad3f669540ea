//! Network drivers: pure functions from a network and its endpoints to rows of kernel state.
//!
//! All drivers implement [`Driver`]. `bridge` also implements [`PublishesPorts`], and `overlay` [`SpansHosts`].

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use netstate::ethtool::Offload;
use netstate::nft::Unsupported;
use netstate::{Ns, Row};
use peers::RemoteEndpoint;

use crate::model::{Endpoint, IngressPort, Mapping, Network, RoutedFlows, Scope, Service};
use crate::userland_proxy::RelayedPort;

/// The same arguments always give the same rows, also after a restart of the daemon.
pub trait Driver: Send + Sync + 'static {
    fn name(&self) -> &str;
    fn capability(&self) -> Capability;

    /// Where containers on this network get their default route from.
    fn gateway(&self, network: &Network) -> Gateway;

    /// The gateway of one endpoint, for drivers whose endpoints differ.
    fn endpoint_gateway(&self, network: &Network, _endpoint: &Endpoint) -> Gateway {
        self.gateway(network)
    }

    /// Whether the network needs a gateway address of this family if the user names none.
    fn needs_gateway_address(&self, _network: &Network, _v6: bool) -> bool {
        true
    }

    /// Routers of the default routes by this endpoint.
    fn next_hops(&self, network: &Network, endpoint: &Endpoint) -> Vec<IpAddr> {
        if self.gateway(network) == Gateway::Interface {
            return Vec::new();
        }
        let pools = endpoint.ips().filter_map(|ip| network.pool_of(&ip));
        pools
            .filter_map(|(_, pool)| pool.default_gateway())
            .collect()
    }

    /// A host link that must exist before the network is created.
    fn parent(&self, _network: &Network) -> Option<Parent> {
        None
    }

    /// Checks the user's options and subnets, and conflicts with `others` of the same driver.
    fn validate(&self, network: &Network, others: &[&Network]) -> engine_types::Result<()>;

    /// Rows of the network itself, without its endpoints.
    fn network_rows(&self, network: &Network, host: &Host) -> Vec<Row>;

    /// Rows of an endpoint: its interface in the namespace `sandbox`, and the other end. The default route is not among them.
    fn endpoint_rows(&self, network: &Network, endpoint: &Endpoint, sandbox: &Ns) -> Vec<Row>;

    /// The namespace with the outer ends of the endpoints' veth pairs, where policy filters enforce
    /// policies. `None` if there are no such ends.
    fn filtered_ns(&self, _network: &Network) -> Option<Ns> {
        None
    }

    fn ports(&self) -> Option<&dyn PublishesPorts> {
        None
    }

    fn hosts(&self) -> Option<&dyn SpansHosts> {
        None
    }
}

/// Implemented by drivers that publish containers' ports on the host.
pub trait PublishesPorts {
    /// Replaces [`Driver::endpoint_rows`] for an endpoint with published ports. Its neighbours
    /// reach these ports even if the network isolates containers from each other.
    fn publishing_endpoint_rows(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        sandbox: &Ns,
        host: &Host,
    ) -> Vec<Row>;

    /// Rows that lead from the host's ports to an endpoint.
    fn publish_rows(&self, network: &Network, to: &Endpoint, ports: &[Mapping]) -> Vec<Row>;

    /// Like [`Self::publish_rows`], but only for the host's addresses in the subnet `bind`.
    fn publish_bound_rows(
        &self,
        network: &Network,
        to: &Endpoint,
        port: &Mapping,
        bind: &IpNet,
    ) -> Vec<Row>;

    /// Rows that lead from a service's published port to its tasks on this host, which have one IP family. Each gets one in `total`
    /// connections; the others go where [`Self::publish_rows`] leads.
    fn local_task_rows(
        &self,
        protocol: &str,
        port: u16,
        tasks: &[IpAddr],
        total: usize,
    ) -> Vec<Row>;

    /// Rows that let the host's input rules decide who reaches published ports, for one IP family.
    fn input_gate_rows(&self, host: &Host, v6: bool, has_ebpf: bool) -> Vec<Row>;

    /// Rows that judge a [`netstate::StrangerProbe`]. Probes of the forward hook pass only to the ports `forwarded`.
    fn stranger_probe_rows(&self, forwarded: &[&RelayedPort], host: &Host) -> Vec<Row>;

    /// Rows that let the host's rules at the forward hook decide about the IPv6 clients of ports that are relayed to this network.
    fn relay_filter_rows(&self, network: &Network, ports: &[&RelayedPort], host: &Host)
    -> Vec<Row>;

    /// Rows of a legacy link: `from` may reach these protocols and ports of `to`, even if the network isolates containers from
    /// each other.
    fn link_rows(
        &self,
        network: &Network,
        from: &Endpoint,
        to: &Endpoint,
        ports: &[(String, u16)],
    ) -> Vec<Row>;

    /// Rows that masquerade connections to published ports of the endpoint `to` if they come from containers of this host or
    /// from the subnets `from`.
    fn masquerade_rows(&self, network: &Network, to: &Endpoint, from: &[IpNet]) -> Vec<Row>;

    /// The network's own default for the host address of published ports.
    fn host_binding(&self, network: &Network) -> Option<IpAddr>;

    /// Whether published ports are ports of the host. Otherwise containers are only reached at their own addresses.
    fn translates(&self, network: &Network, v6: bool) -> bool;
}

/// Implemented by drivers whose networks reach other hosts through tunnels.
pub trait SpansHosts {
    fn tunnel_devices(&self, network: &Network) -> Vec<(Ns, String)>;

    /// The bridge on which this host's endpoints reach an address of the network.
    fn bridge_to(&self, _network: &Network, _address: IpAddr) -> Option<(Ns, String)> {
        None
    }

    /// The TUN devices through which the network's packets pass, if it is encrypted.
    fn encrypting_devices(&self, network: &Network) -> Option<EncryptingDevices>;

    /// Whether the network's packets between hosts can take the [fast path](Row::FastPath), or why not.
    fn fast_path(&self, network: &Network, host: &Host) -> Result<(), &'static str>;

    /// The longest packet that the network sends to other hosts, unless the path MTU is smaller.
    fn underlay_mtu(&self, network: &Network) -> Option<u32>;

    /// Rows that lead to one of a peer's destinations on another host.
    fn peer_rows(
        &self,
        network: &Network,
        peer: &RemoteEndpoint,
        destination: &IpNet,
        host: &Host,
    ) -> Vec<Row>;

    /// Rows that lead this host's endpoints to a service's own address. Without backends, they refuse connections.
    fn service_rows(&self, network: &Network, service: &Service, host: &Host) -> Vec<Row>;

    /// Rows that let a task take the packets that are routed to its service's address.
    fn service_task_rows(
        &self,
        endpoint: &Endpoint,
        sandbox: &Ns,
        flows: RoutedFlows,
        host: &Host,
    ) -> Vec<Row>;

    /// Rows that balance the connections of a sandbox on the network in its sockets.
    fn service_client_rows(&self, network: &Network, sandbox: &Ns) -> Vec<Row>;

    /// Rows that let a client reach all tasks of a service without load balancing in its sockets.
    fn routed_client_rows(&self, network: &Network, client: &Endpoint, host: &Host) -> Vec<Row>;

    /// Rows of the node's ingress sandbox. Packets enter it by the endpoint `outside` and leave by `inside`.
    fn ingress_sandbox_rows(
        &self,
        network: &Network,
        inside: &Endpoint,
        outside: &Endpoint,
        sandbox: &Ns,
    ) -> Vec<Row>;

    /// Rows that let the port relay connect from [`RELAYED_CLIENTS`](netstate::RELAYED_CLIENTS) in the ingress sandbox.
    fn relayed_client_rows(&self, sandbox: &Ns) -> Vec<Row>;

    /// Rows that lead from the ingress sandbox to the tasks behind a published port.
    fn ingress_port_rows(
        &self,
        network: &Network,
        port: &IngressPort,
        outside: &Endpoint,
        sandbox: &Ns,
    ) -> IngressRows;

    /// Rows of a task that receives packets of published ports from its own host, at the address
    /// `own` of its endpoint on `docker_gwbridge`.
    fn direct_task_rows(
        &self,
        bridge: &Network,
        gateway: &Endpoint,
        own: IpAddr,
        ports: &[Mapping],
        sandbox: &Ns,
        host: &Host,
    ) -> Vec<Row>;

    /// Rows of a task for the clients on `link` whose addresses are in the subnet of `other`, its address on another link.
    fn overlapping_client_rows(
        &self,
        link: &str,
        other: IpNet,
        ports: &[Mapping],
        sandbox: &Ns,
    ) -> Vec<Row>;

    /// Rows of a task that receives packets of published ports at its address `own`. `reply_from` is the source address of
    /// its packets to the outside, or `None` if it cannot answer clients through the node that they connected to.
    fn ingress_task_rows(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        own: IpNet,
        ports: &[Mapping],
        reply_from: Option<IpAddr>,
        sandbox: &Ns,
    ) -> Vec<Row>;
}

/// The TUN devices of encrypted networks.
#[derive(Clone, Debug)]
pub struct EncryptingDevices {
    pub ns: Ns,
    /// For packets in Pontoon's format.
    pub to_pontoon: &'static str,
    /// For packets in Docker's format.
    pub to_docker: &'static str,
    /// Returns the longest packet that fits into an MTU once it is encrypted.
    pub mtu: fn(u32) -> u32,
}

/// Properties of all networks of a driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capability {
    /// `Swarm`: the managers create the networks and allocate their addresses.
    pub scope: Scope,
    /// Endpoints have an interface with addresses.
    pub addresses: bool,
    /// Endpoints have MAC addresses of their own.
    pub macs: bool,
    /// Endpoints on several hosts share a network, so that names apply to all of these hosts.
    pub multi_host: bool,
    /// The network exists in the kernel only while it has an endpoint on this host: its rows are part of each endpoint's.
    pub on_demand: bool,
}

/// Where containers on a network get their default route from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gateway {
    /// From the network itself, which also publishes ports.
    Own,
    /// From a router on the network that is not ours.
    Router,
    /// From the interface itself, without a router's address.
    Interface,
    /// From an additional endpoint on `docker_gwbridge`.
    GatewayBridge,
    /// They have none.
    Nowhere,
}

impl Gateway {
    /// Whether the network itself gives a default route.
    pub fn leads_out(self) -> bool {
        matches!(self, Self::Own | Self::Router | Self::Interface)
    }
}

/// The host's link that a network's endpoints are created on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parent {
    /// Kind of the links that are created on it, in the kernel's terms.
    pub kind: &'static str,
    /// One of these links must exist. Empty if the network's rows create it.
    pub links: Vec<String>,
    /// The error for the user if none does.
    pub missing: String,
}

/// Properties of the host that rows depend on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    pub firewall: Firewall,
    /// The address that other nodes send tunnelled packets to (VXLAN tunnel endpoint).
    pub vtep: Option<IpAddr>,
    /// The source address of tunnelled packets. `None` leaves it to the route, because `vtep` belongs to a router that
    /// translates it.
    pub tunnel_source: Option<IpAddr>,
    /// The interface of a VPN. Unencrypted tunnelled packets leave the host by no other.
    pub vpn: Option<String>,
    /// The namespace that has `vtep`, if that is an address in an encrypting tunnel between the
    /// hosts. It then has the VXLAN sockets of all networks, and no way out but that tunnel.
    pub vtep_ns: Option<Ns>,
    /// Whether sockets can be connected to one of a service's tasks directly.
    pub socket_balancing: bool,
    /// Whether a task can answer through the node that a packet came from.
    pub egress_chains: bool,
    /// Whether nftables can filter the frames between the ports of a bridge.
    pub bridge_chains: bool,
    /// The nftables statements that rules have to do without.
    pub unsupported: Unsupported,
    /// Whether bridges can pass their packets through the IP firewall (the module `br_netfilter`).
    pub bridge_netfilter: bool,
    /// Whether packets between hosts may take the [fast path](Row::FastPath), or why not.
    pub fast_path: Result<(), &'static str>,
    /// An offload that is disabled on tunnel devices because network cards break tunnelled packets.
    pub disabled_offload: Option<Offload>,
    /// Whether the kernel encrypts the packets that have Docker's format. Otherwise a process does.
    pub kernel_esp: bool,
    /// Whether encrypted packets have Docker's format also towards hosts with Pontoon.
    pub docker_esp: bool,
    /// Host address of ports that are published without one.
    pub default_binding: IpAddr,
    /// The address at which the routing mesh publishes a port that is not bound to one.
    pub ingress_binding: IpAddr,
    /// Whether a process forwards connections to published ports that the kernel does not translate.
    pub port_relay: bool,
    /// Whether the networks are another engine's, which has neither our routing mesh nor our relay.
    pub is_plugin: bool,
}

impl Host {
    /// Whether encrypted packets to and from a peer's host have Docker's format. Both hosts come to the same answer.
    pub fn uses_docker_esp(&self, peer: &peers::RemoteHost) -> bool {
        self.docker_esp || peer.docker_esp || peer.runs_docker
    }

    pub(crate) fn has_v6_tunnel(&self) -> bool {
        self.vtep.is_some_and(|vtep| vtep.is_ipv6())
    }
}

/// Settings for the host's firewall and IP forwarding.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Firewall {
    /// Add NAT and filter rules (`--iptables`, `--ip6tables`).
    pub ipv4: bool,
    pub ipv6: bool,
    /// Enable IP forwarding if a network needs it (`--ip-forward`).
    pub forward: bool,
    /// Forward packets that are not containers' also if Pontoon enabled that (`--ip-forward-no-drop`).
    pub forward_no_drop: bool,
    /// Let other hosts reach published ports at the containers' own addresses (`--allow-direct-routing`).
    pub direct: bool,
    /// Accept packets to containers that have this mark under this mask (`--bridge-accept-fwmark`).
    pub accept_mark: Option<(u32, u32)>,
    /// The host's own input rules decide who reaches published ports (`--firewall-policy=host`).
    pub host_policy: bool,
    /// The administrator has named that policy, so it holds from the first input rule on, before the daemon notices it.
    #[serde(default)]
    pub expects_input_rules: bool,
    /// Overlay networks also take VXLAN packets from addresses that no host advertises (`--vxlan-senders=any`).
    pub any_vxlan_sender: bool,
}

impl Firewall {
    /// Whether NAT and filter rules are added for this family.
    pub fn is_on(&self, v6: bool) -> bool {
        if v6 { self.ipv6 } else { self.ipv4 }
    }
}

impl Default for Firewall {
    fn default() -> Self {
        Self {
            ipv4: true,
            ipv6: true,
            forward: true,
            forward_no_drop: false,
            direct: false,
            accept_mark: None,
            host_policy: false,
            expects_input_rules: false,
            any_vxlan_sender: false,
        }
    }
}

/// Rows of a published port, and rows that several ports share, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IngressRows {
    pub own: Vec<Row>,
    pub shared: BTreeMap<String, Vec<Row>>,
}
