//! An endpoint of a played node, and its entries in gossip.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::OnceLock;

use gossip::records::{EndpointRecord, OVERLAY_PEER_TABLE, PeerRecord};
use prost::Message as _;

const FIRST_NODE: Ipv4Addr = Ipv4Addr::new(198, 19, 0, 1);
/// The addresses of played nodes, which are reserved for benchmarks like those of the lab.
pub const NODES: &str = "198.19.0.0/16";
/// The overlay network. Its upper half is left to endpoints that no manager knows.
pub const SUBNET: &str = "10.96.0.0/11";
const FIRST_SPARE: Ipv4Addr = Ipv4Addr::new(10, 112, 0, 1);

/// The played nodes' addresses in the tunnel, in order, if the swarm has one.
static IN_TUNNEL: OnceLock<Vec<Ipv4Addr>> = OnceLock::new();

/// Makes the played nodes gossip at these addresses.
pub fn move_into_tunnel(mut addresses: Vec<Ipv4Addr>) {
    addresses.sort();
    IN_TUNNEL.get_or_init(|| addresses);
}

pub fn host_address(node: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(FIRST_NODE.to_bits() + node as u32)
}

/// Returns the address at which a played node gossips.
pub fn node_address(node: usize) -> SocketAddr {
    let address = IN_TUNNEL.get().map_or(host_address(node), |all| all[node]);
    (address, 7946).into()
}

/// The number of the played node that has this address.
pub fn node_at(address: SocketAddr) -> Option<usize> {
    let IpAddr::V4(ip) = address.ip() else {
        return None;
    };
    if let Some(all) = IN_TUNNEL.get() {
        return all.binary_search(&ip).ok();
    }
    let node = ip.to_bits().checked_sub(FIRST_NODE.to_bits())?;
    (node <= u16::MAX.into()).then_some(node as usize)
}

pub fn spare_address(number: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(FIRST_SPARE.to_bits() + number as u32)
}

#[derive(Clone, Debug)]
pub struct Endpoint {
    pub id: String,
    pub node: usize,
    pub address: Ipv4Addr,
    pub service: String,
    pub service_id: String,
    pub virtual_ip: String,
}

impl Endpoint {
    pub fn new_id() -> String {
        hex::encode(rand::random::<[u8; 32]>())
    }

    /// Another task of the same service.
    pub fn sibling(&self, node: usize, address: Ipv4Addr) -> Self {
        Self {
            id: Self::new_id(),
            node,
            address,
            ..self.clone()
        }
    }

    /// As long as a task's.
    pub fn name(&self) -> String {
        format!("{}.1.{}", self.service, &self.id[..25])
    }

    pub fn mac(&self) -> String {
        let [a, b, c, d] = self.address.octets();
        format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
    }

    /// Tables and values.
    pub fn entries(&self) -> [(&'static str, Vec<u8>); 2] {
        let peer = PeerRecord {
            endpoint_ip: format!("{}/11", self.address),
            endpoint_mac: self.mac(),
            tunnel_endpoint_ip: node_address(self.node).ip().to_string(),
            esp_in_udp: true,
            ..PeerRecord::default()
        };
        let names = EndpointRecord {
            name: self.name(),
            service_name: self.service.clone(),
            service_id: self.service_id.clone(),
            virtual_ip: self.virtual_ip.clone(),
            endpoint_ip: self.address.to_string(),
            task_aliases: vec![self.id[52..].to_owned()],
            direct: true,
            ..EndpointRecord::default()
        };
        [
            (OVERLAY_PEER_TABLE, peer.encode_to_vec()),
            ("endpoint_table", names.encode_to_vec()),
        ]
    }
}
