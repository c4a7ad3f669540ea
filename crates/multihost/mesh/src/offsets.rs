//! Addresses of a subnet as numbers: offsets from its first address.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use cnm::{SharedNetwork, Subnet};
use ipnet::IpNet;

/// A subnet with the user's settings for it.
pub struct Layout {
    subnet: IpNet,
    /// Addresses that containers get without asking for a certain one.
    pub range: RangeInclusive<u64>,
    /// Addresses that no container can have.
    pub reserved: BTreeSet<u64>,
}

impl Layout {
    pub fn new(network: &SharedNetwork, subnet: &Subnet) -> Self {
        let net = subnet.subnet.trunc();
        let config = network
            .ipam
            .iter()
            .find(|config| config.subnet.get() == Some(net));
        let range = config.and_then(|config| config.ip_range.get());
        let range = range.unwrap_or(net).trunc();
        let auxiliary = config.and_then(|config| config.auxiliary_addresses.as_ref());
        let auxiliary = auxiliary.into_iter().flatten();
        let auxiliary = auxiliary.filter_map(|(_, address)| address.get());
        let broadcast = match net {
            IpNet::V4(net) if net.prefix_len() < 31 => Some(net.broadcast().into()),
            _ => None,
        };
        let network_address = (net.prefix_len() + 1 < net.max_prefix_len()).then(|| net.addr());
        let fixed = [network_address, broadcast, subnet.gateway];
        let reserved = fixed.into_iter().flatten().chain(auxiliary);
        Self {
            subnet: net,
            range: offset(&net, range.addr()).unwrap_or(0)..=last_offset(&net, &range),
            reserved: reserved.filter_map(|ip| offset(&net, ip)).collect(),
        }
    }

    pub fn offset(&self, address: IpAddr) -> Option<u64> {
        offset(&self.subnet, address)
    }

    /// The address with the subnet's prefix length.
    pub fn address(&self, offset: u64) -> Option<IpNet> {
        let address: IpAddr = match self.subnet.network() {
            IpAddr::V4(first) => {
                let offset = u32::try_from(offset).ok()?;
                Ipv4Addr::from(u32::from(first).checked_add(offset)?).into()
            }
            IpAddr::V6(first) => {
                Ipv6Addr::from(u128::from(first).checked_add(u128::from(offset))?).into()
            }
        };
        IpNet::new(address, self.subnet.prefix_len()).ok()
    }
}

/// `None` if the address is outside of the subnet, or beyond the first 2^64 addresses of a very large one.
fn offset(subnet: &IpNet, address: IpAddr) -> Option<u64> {
    match (subnet.network(), address) {
        _ if !subnet.contains(&address) => None,
        (IpAddr::V4(first), IpAddr::V4(ip)) => Some(u64::from(u32::from(ip) - u32::from(first))),
        (IpAddr::V6(first), IpAddr::V6(ip)) => {
            u64::try_from(u128::from(ip) - u128::from(first)).ok()
        }
        _ => None,
    }
}

fn last_offset(subnet: &IpNet, range: &IpNet) -> u64 {
    offset(subnet, range.broadcast()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use engine_types::network::IPAMConfig;

    use super::*;

    fn layout(subnet: &str, ip_range: &str, gateway: &str) -> Layout {
        let network = SharedNetwork {
            ipam: vec![IPAMConfig {
                subnet: subnet.into(),
                ip_range: ip_range.into(),
                auxiliary_addresses: Some([("printer".into(), "10.9.0.7".into())].into()),
                ..IPAMConfig::default()
            }],
            ..SharedNetwork::default()
        };
        let subnet = Subnet {
            subnet: subnet.parse().unwrap(),
            gateway: gateway.parse().ok(),
            vni: 1,
        };
        Layout::new(&network, &subnet)
    }

    #[test]
    fn settings_of_the_subnet_become_offsets() {
        let plain = layout("10.9.0.0/24", "", "10.9.0.1");
        assert_eq!(plain.range, 0..=255);
        assert_eq!(plain.reserved, BTreeSet::from([0, 1, 7, 255]));
        assert_eq!(plain.address(9), "10.9.0.9/24".parse().ok());
        assert_eq!(layout("10.9.0.0/24", "10.9.0.128/25", "").range, 128..=255);
        let six = layout("fd00::/64", "", "fd00::1");
        assert_eq!(
            (six.range.clone(), six.reserved.clone()),
            (0..=u64::MAX, [0, 1].into())
        );
        assert_eq!(
            six.address(u64::MAX),
            "fd00::ffff:ffff:ffff:ffff/64".parse().ok()
        );
        assert_eq!(six.offset("10.9.0.1".parse().unwrap()), None);
        assert_eq!(layout("fd00::/48", "", "").range, 0..=u64::MAX);
    }
}
