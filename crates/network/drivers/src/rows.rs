//! Rows that several drivers need.

use cnm::model::Endpoint;
use netstate::{BridgePort, Link, LinkKind, Ns, Row, VethPeer};

/// A link with the kernel's default settings.
pub(crate) fn link(ns: &Ns, name: &str, kind: LinkKind) -> Link {
    Link {
        ns: ns.clone(),
        name: name.into(),
        kind,
        mac: None,
        mtu: None,
        master: None,
        port: BridgePort::default(),
    }
}

/// A veth pair: the container's interface, and a port of `bridge` in `bridge_ns`.
pub(crate) fn veth(
    endpoint: &Endpoint,
    sandbox: &Ns,
    bridge_ns: &Ns,
    bridge: &str,
    mtu: Option<u32>,
    port: BridgePort,
) -> Row {
    let peer = VethPeer {
        ns: sandbox.clone(),
        name: endpoint.ifname.clone(),
        mac: Some(endpoint.mac),
    };
    Row::Link(Link {
        mtu,
        master: Some(bridge.into()),
        port,
        ..link(bridge_ns, &endpoint.veth(), LinkKind::Veth { peer })
    })
}

/// The addresses of the container's interface.
pub(crate) fn addresses(endpoint: &Endpoint, sandbox: &Ns) -> impl Iterator<Item = Row> {
    endpoint.addresses().map(|address| Row::Address {
        ns: sandbox.clone(),
        link: endpoint.ifname.clone(),
        address,
    })
}

/// Makes an interface's IPv6 addresses usable at once, without duplicate address detection. `interface`: `default` for all that
/// are created later.
///
/// If a packet's source address is on another link, the kernel looks up the next hop's MAC from the link-local address, and drops
/// the packet while that address is tentative. This concerns packets from other hosts and from service addresses. Duplicates
/// cannot occur, because the link-local address is derived from a MAC that we assign.
pub(crate) fn skip_address_detection(ns: &Ns, interface: &str) -> Row {
    sysctl(ns, format!("net/ipv6/conf/{interface}/accept_dad"), "0")
}

/// `key` is a path below `/proc/sys`.
pub(crate) fn sysctl(ns: &Ns, key: impl Into<String>, value: &str) -> Row {
    Row::Sysctl {
        ns: ns.clone(),
        key: key.into(),
        value: value.into(),
    }
}
