//! What all tunnel devices have in common.

use ipnet::IpNet;
use netstate::{BridgePort, Link, LinkKind, Ns, Row};

pub(super) fn link(name: &str, kind: LinkKind, mtu: u32) -> Link {
    Link {
        ns: Ns::Host,
        name: name.into(),
        kind,
        mac: None,
        mtu: Some(mtu),
        master: None,
        port: BridgePort::default(),
    }
}

/// The address of a tunnel device: that of the subnet itself, which no container has. The host's own packets to containers of
/// other hosts come from it.
pub(super) fn device_address(link: &str, subnet: IpNet) -> Row {
    Row::Address {
        ns: Ns::Host,
        link: link.into(),
        address: subnet.addr().into(),
    }
}
