//! The host's interface to the other hosts.

use std::net::IpAddr;

use ipnet::IpNet;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Underlay {
    pub link: String,
    pub index: u32,
    pub mtu: u32,
    /// The interface has a default route, but another one takes precedence, as a VPN does.
    pub is_bypassed: bool,
    /// Its addresses in the IP families of the network. The first of each family is the source of tunnels.
    pub addresses: Vec<IpNet>,
}

impl Underlay {
    pub fn address(&self, v6: bool) -> Option<IpAddr> {
        let mut addresses = self.addresses.iter().map(IpNet::addr);
        addresses.find(|address| address.is_ipv6() == v6)
    }

    /// Returns the source addresses of tunnels.
    pub fn sources(&self) -> Vec<IpAddr> {
        [false, true]
            .into_iter()
            .filter_map(|v6| self.address(v6))
            .collect()
    }

    /// Whether the interface is on exactly this subnet, so that a route to it would replace its own.
    pub fn has_subnet(&self, subnet: IpNet) -> bool {
        self.addresses.iter().any(|own| own.trunc() == subnet)
    }

    /// Whether the address is in a subnet of the interface.
    pub fn is_on_link(&self, address: IpAddr) -> bool {
        self.addresses
            .iter()
            .any(|subnet| subnet.contains(&address))
    }
}

/// Returns the interface by which the kernel reaches an address without a router.
pub fn direct_link(address: IpAddr) -> Option<String> {
    let route = netstate::route_to(address).ok()?;
    route.filter(|route| route.is_direct)?.link
}
