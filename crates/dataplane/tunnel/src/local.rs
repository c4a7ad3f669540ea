//! The addresses of this host that other nodes of a swarm might reach.

use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use netstate::HostInterface;

/// Devices that lead to containers or virtual machines, by the start of their names.
const INNER_DEVICES: [&str; 8] = [
    "docker", "veth", "cni", "flannel", "podman", "virbr", "lxcbr", "lxdbr",
];

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Local {
    pub addresses: Vec<IpNet>,
    /// The largest MTU of their interfaces.
    pub mtu: u32,
    /// The addresses of the interfaces that the user has excluded.
    pub excluded: Vec<IpAddr>,
}

impl Local {
    pub fn read(excluded: &[String]) -> io::Result<Self> {
        Ok(Self::of(&netstate::host_interfaces()?, excluded))
    }

    fn of(interfaces: &[HostInterface], excluded: &[String]) -> Self {
        let mut local = Self::default();
        for interface in interfaces.iter().filter(|interface| !is_inner(interface)) {
            let is_excluded = excluded
                .iter()
                .any(|pattern| match pattern.strip_suffix('*') {
                    Some(start) => interface.name.starts_with(start),
                    None => interface.name == *pattern,
                });
            for address in &interface.addresses {
                if is_excluded {
                    local.excluded.push(address.prefix.addr());
                } else if !address.is_deprecated && is_underlay(address.prefix.addr()) {
                    local.addresses.push(address.prefix);
                    local.mtu = local.mtu.max(interface.mtu);
                }
            }
        }
        local
    }

    pub fn has(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|own| own.addr() == address)
    }

    /// Whether the address is another host's, private, and in a subnet of this host.
    pub fn is_lan(&self, address: IpAddr) -> bool {
        is_private(address)
            && !self.has(address)
            && self.addresses.iter().any(|own| own.contains(&address))
    }
}

/// Lists this host's public addresses, except those of `excluded` interfaces.
pub fn public_addresses(excluded: &[String]) -> io::Result<Vec<IpAddr>> {
    let own = Local::read(excluded)?.addresses;
    Ok(own
        .iter()
        .map(IpNet::addr)
        .filter(|ip| !is_private(*ip))
        .collect())
}

pub fn is_private(address: IpAddr) -> bool {
    match address {
        // The second range is 100.64.0.0/10.
        IpAddr::V4(v4) => v4.is_private() || v4.to_bits() >> 22 == 0x191,
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}

fn is_inner(interface: &HostInterface) -> bool {
    let name = &interface.name;
    interface.alias.starts_with("pontoon")
        || name == "lo"
        || name.strip_prefix("br-").is_some_and(|id| id.len() == 12)
        || INNER_DEVICES.iter().any(|start| name.starts_with(start))
}

/// Whether another host can have this address. The tunnel's own are in 240.0.0.0/4.
pub fn is_underlay(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(v4) => v4.is_link_local() || !(1..224).contains(&v4.octets()[0]),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.is_multicast() || v6.is_unspecified(),
    };
    !is_special && !address.is_loopback()
}

#[cfg(test)]
mod tests {
    use netstate::HostAddress;

    use super::*;

    #[test]
    fn addresses_of_container_bridges_and_of_the_tunnel_are_left_out() {
        let interfaces = [
            ("br-lan", "uplink", "192.168.1.2/24"),
            ("zt7", "", "10.147.0.1/24"),
            ("wg0", "", "10.8.0.1/24"),
            ("eth1", "", "fe80::1/64"),
            ("lo", "", "127.0.0.1/8"),
            ("docker_gwbridge", "", "172.18.0.1/16"),
            ("br-0123456789ab", "", "172.19.0.1/16"),
            ("named", "pontoon", "172.20.0.1/16"),
            ("mesh0", "", "240.67.0.1/16"),
        ];
        let interfaces = interfaces.map(|(name, alias, prefix)| HostInterface {
            name: name.into(),
            alias: alias.into(),
            addresses: vec![HostAddress {
                prefix: prefix.parse().unwrap(),
                ..HostAddress::default()
            }],
            ..HostInterface::default()
        });
        assert_eq!(
            Local::of(&interfaces, &["zt*".into(), "wg0".into(), "br".into()]).addresses,
            [interfaces[0].addresses[0].prefix]
        );
    }
}
