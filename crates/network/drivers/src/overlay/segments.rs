//! The segments of an overlay network: each is a bridge and a VXLAN device in the network's namespace.
//!
//! A subnet with a VNI has a segment of its own. A subnet without one uses the first segment. In a network with IPv4 only, the
//! managers give every subnet a VNI, because Docker's nodes expect that. In a network with IPv6, they give one VNI to all.

use std::net::{IpAddr, Ipv4Addr};

use cnm::model::{Network, Pool};
use netstate::{Mac, Ns};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Segment {
    /// Index of the subnet that has the VNI, and the number in the names of the links.
    index: usize,
    pub vni: u32,
}

impl Segment {
    pub fn bridge(self) -> String {
        format!("br{}", self.index)
    }

    pub fn vxlan(self) -> String {
        format!("vxlan{}", self.index)
    }

    /// The MAC of the bridge, which routes between the network's subnets. It differs between hosts: a bridge ignores frames
    /// that come from its own MAC.
    pub fn bridge_mac(self, vtep: Option<IpAddr>) -> Mac {
        let host = match vtep.unwrap_or(Ipv4Addr::UNSPECIFIED.into()) {
            IpAddr::V4(ip) => u32::from(ip),
            IpAddr::V6(ip) => u128::from(ip) as u32,
        };
        let [a, b, c, d] = (host ^ self.vni.rotate_left(8)).to_be_bytes();
        Mac([0x02, 0x43, a, b, c, d])
    }
}

/// The namespace that holds the network's bridges and VXLAN devices on this host.
pub fn namespace(network: &Network) -> Ns {
    Ns::Named(format!("ov-{:.10}", network.id))
}

pub fn all(network: &Network) -> impl Iterator<Item = Segment> {
    let pools = network.pools.iter().enumerate();
    pools.filter_map(|(index, pool)| {
        let vni = pool.vni?;
        Some(Segment { index, vni })
    })
}

/// The segment of a subnet.
pub fn of_pool(network: &Network, pool: &Pool) -> Option<Segment> {
    let own = network.pools.iter().position(|p| p == pool);
    let found = all(network).find(|segment| Some(segment.index) == own);
    found.or_else(|| all(network).next())
}

/// The segment of the subnet that contains `address`.
pub fn of_address(network: &Network, address: IpAddr) -> Option<Segment> {
    of_pool(network, network.pool_of(&address)?.1)
}
