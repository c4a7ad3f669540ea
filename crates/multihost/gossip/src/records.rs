//! The values of the two tables that Docker's nodes share, and of one of Pontoon's own, as protobuf messages.
//!
//! Fields with tags from 1000 on are Pontoon's extensions. Docker's nodes ignore them and pass them on unchanged.

/// The table of [`PeerRecord`]s.
pub const OVERLAY_PEER_TABLE: &str = "overlay_peer_table";

/// The host on which an endpoint lives.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PeerRecord {
    /// `10.0.1.5/24`, or the IPv6 address if the network has no IPv4. Docker's nodes ignore the latter: it is in none of
    /// their subnets.
    #[prost(string, tag = "1")]
    pub endpoint_ip: String,
    #[prost(string, tag = "2")]
    pub endpoint_mac: String,
    #[prost(string, tag = "3")]
    pub tunnel_endpoint_ip: String,
    /// `fd00::5/64`, or empty.
    #[prost(string, tag = "1000")]
    pub endpoint_ipv6: String,
    /// The host takes packets of encrypted networks as ESP in UDP. Docker's nodes take ESP without UDP.
    #[prost(bool, tag = "1001")]
    pub esp_in_udp: bool,
    /// The host runs Pontoon, but takes ESP like Docker's nodes.
    #[prost(bool, tag = "1002")]
    pub docker_esp: bool,
}

/// The names of an endpoint and the service it belongs to, in table `endpoint_table`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EndpointRecord {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub service_name: String,
    #[prost(string, tag = "3")]
    pub service_id: String,
    #[prost(string, tag = "4")]
    pub virtual_ip: String,
    #[prost(string, tag = "5")]
    pub endpoint_ip: String,
    #[prost(message, repeated, tag = "6")]
    pub ingress_ports: Vec<PortConfig>,
    #[prost(string, repeated, tag = "7")]
    pub aliases: Vec<String>,
    #[prost(string, repeated, tag = "8")]
    pub task_aliases: Vec<String>,
    #[prost(bool, tag = "9")]
    pub service_disabled: bool,
    /// The endpoint accepts packets for the service's virtual address, so they need no address translation.
    #[prost(bool, tag = "1000")]
    pub direct: bool,
    /// All connections of a client go to the same task.
    #[prost(bool, tag = "1001")]
    pub sticky: bool,
    /// Preferred tasks: 0 for any, 1 for those on the client's node, 2 for those in its zone.
    #[prost(uint32, tag = "1002")]
    pub prefer: u32,
    /// The node's zone, or empty.
    #[prost(string, tag = "1003")]
    pub zone: String,
    /// Choose the task to which the client's node has the fewest connections.
    #[prost(bool, tag = "1006")]
    pub least: bool,
    /// The endpoint's IPv6 address, or empty.
    #[prost(string, tag = "1010")]
    pub endpoint_ipv6: String,
    /// The service's virtual IPv6 address, or empty.
    #[prost(string, tag = "1011")]
    pub virtual_ipv6: String,
    /// The endpoint's connections to services are routed.
    #[prost(bool, tag = "1012")]
    pub routed_client: bool,
}

/// A published port of a service.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PortConfig {
    #[prost(string, tag = "1")]
    pub name: String,
    /// 0 for TCP, 1 for UDP, 2 for SCTP.
    #[prost(int32, tag = "2")]
    pub protocol: i32,
    #[prost(uint32, tag = "3")]
    pub target_port: u32,
    #[prost(uint32, tag = "4")]
    pub published_port: u32,
    /// The task sees the node's address instead of the client's.
    #[prost(bool, tag = "1000")]
    pub concealed: bool,
    /// Nodes publish the port only on their addresses in this subnet; empty for all addresses.
    #[prost(string, tag = "1001")]
    pub within: String,
}

/// What policies know of an endpoint, in table `identity_table`. Only Pontoon's nodes read that table; Docker's pass it on.
#[derive(Clone, PartialEq, prost::Message)]
pub struct IdentityRecord {
    #[prost(string, tag = "1")]
    pub container: String,
    #[prost(string, tag = "2")]
    pub service: String,
    #[prost(string, tag = "3")]
    pub stack: String,
    #[prost(bool, tag = "4")]
    pub is_task: bool,
    #[prost(string, tag = "5")]
    pub node: String,
    #[prost(fixed64, repeated, tag = "6")]
    pub labels: Vec<u64>,
    #[prost(bool, tag = "7")]
    pub stamps: bool,
    /// 0 without a policy, 1 with one in audit mode, 2 with one that is enforced.
    #[prost(uint32, tag = "8")]
    pub protection: u32,
    #[prost(string, optional, tag = "9")]
    pub rules: Option<String>,
}
