//! The host's interface to the other hosts.

use std::net::IpAddr;

use ipnet::IpNet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Underlay {
    pub link: String,
    pub mtu: u32,
    /// Addresses of the interface with their subnets. The first of each IP family is the source of tunnels.
    pub addresses: Vec<IpNet>,
}

impl Underlay {
    pub fn address(&self, v6: bool) -> Option<IpAddr> {
        let mut addresses = self.addresses.iter().map(IpNet::addr);
        addresses.find(|address| address.is_ipv6() == v6)
    }

    /// Whether packets to this address pass no router.
    pub fn is_on_link(&self, address: IpAddr) -> bool {
        self.addresses
            .iter()
            .any(|subnet| subnet.contains(&address))
    }
}
