//! Lists the host's interfaces with the flags of their addresses, which `getifaddrs` leaves out.

use std::collections::BTreeMap;
use std::io;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use crate::netlink::{Protocol, Socket};
use crate::row::{Ns, Row};
use crate::rtnetlink::{address, link, route};

#[derive(Clone, Debug, Default)]
pub struct HostInterface {
    pub name: String,
    pub index: u32,
    /// The mark of the program that manages it, if that is one of ours.
    pub alias: String,
    /// Such as `bridge` or `tun`; empty for hardware.
    pub kind: String,
    pub mtu: u32,
    pub is_up: bool,
    pub addresses: Vec<HostAddress>,
}

#[derive(Clone, Debug, Default)]
pub struct HostAddress {
    pub prefix: IpNet,
    /// Such as `eth0:1`.
    pub label: String,
    /// It has a lifetime, as from DHCP or SLAAC.
    pub is_dynamic: bool,
    /// A secondary IPv4 address, or a temporary IPv6 address. The kernel has one flag for both.
    pub is_secondary: bool,
    /// It is deprecated, or has failed duplicate address detection.
    pub is_deprecated: bool,
}

/// Returns the interfaces in the order of their indices.
pub fn host_interfaces() -> io::Result<Vec<HostInterface>> {
    let mut socket = Socket::open(Protocol::Route)?;
    let mut interfaces = BTreeMap::new();
    let links = socket.dump(link::dump()).map_err(|nack| nack.errno)?;
    for link in links.iter().filter_map(|(_, body)| link::parse(body)) {
        let interface = HostInterface {
            name: link.name,
            index: link.index,
            alias: link.alias,
            kind: link.kind,
            mtu: link.mtu,
            is_up: link.up,
            addresses: Vec::new(),
        };
        interfaces.insert(link.index, interface);
    }
    for (_, body) in socket.dump(address::dump()).map_err(|nack| nack.errno)? {
        if let Some((prefix, index)) = address::prefix_and_link(&body)
            && let Some((flags, label)) = address::flags_and_label(&body)
            && let Some(interface) = interfaces.get_mut(&index)
        {
            interface.addresses.push(HostAddress {
                prefix,
                label,
                is_dynamic: flags & libc::IFA_F_PERMANENT == 0,
                is_secondary: flags & libc::IFA_F_SECONDARY != 0,
                is_deprecated: flags & (libc::IFA_F_DEPRECATED | libc::IFA_F_DADFAILED) != 0,
            });
        }
    }
    Ok(interfaces.into_values().collect())
}

/// Returns the names of the interfaces that have a default route in the main table, the best first.
pub fn default_route_links(interfaces: &[HostInterface], v6: bool) -> io::Result<Vec<String>> {
    let default = if v6 {
        IpNet::V6(Ipv6Net::default())
    } else {
        IpNet::V4(Ipv4Net::default())
    };
    let names = interfaces
        .iter()
        .map(|link| (link.index, link.name.clone()))
        .collect();
    let replies = Socket::open(Protocol::Route)?.dump(route::dump_family(&default));
    let link = |(_, body): (u16, Vec<u8>)| match route::parse(&body, &Ns::Host, &names)?.row {
        Row::Route(route) if route.dst == default && route.table.is_none() => Some(route.link),
        Row::MultipathRoute { dst, .. } if dst == default => names
            .get(&route::parse_lookup(&body, dst.addr())?.2?)
            .cloned(),
        _ => None,
    };
    Ok(replies
        .map_err(|nack| nack.errno)?
        .into_iter()
        .filter_map(link)
        .collect())
}
