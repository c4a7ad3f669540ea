use netstate::{BridgePort, Link, LinkKind, MacvlanMode, Ns, Parent, Route, Row, VethPeer};

use super::rows::default_route;
use crate::model::{AttachedInterface, HostLink};

/// Rows of an interface that the user has attached to a bridge or interface of the host. Several containers may declare the same
/// link of the host; it is removed with the last of them, unless it was there before.
pub(super) fn attached_rows(interface: &AttachedInterface, ns: &Ns) -> Vec<Row> {
    let link = |ns: &Ns, name: &str, kind| Link {
        ns: ns.clone(),
        name: name.to_owned(),
        kind,
        mac: None,
        mtu: None,
        master: None,
        port: BridgePort::default(),
    };
    let mut rows = Vec::new();
    match &interface.to {
        HostLink::Bridge(bridge) => {
            rows.push(Row::Link(link(&Ns::Host, bridge, LinkKind::Bridge)));
            let peer = VethPeer {
                ns: ns.clone(),
                name: interface.name.clone(),
                mac: Some(interface.mac),
            };
            rows.push(Row::Link(Link {
                master: Some(bridge.clone()),
                ..link(&Ns::Host, &interface.veth(), LinkKind::Veth { peer })
            }));
        }
        HostLink::Interface(name) | HostLink::Vlan { name, .. } => {
            if let HostLink::Vlan { parent, id, .. } = &interface.to {
                let (parent, id) = (parent.clone(), *id);
                let vlan = LinkKind::Vlan { parent, id };
                rows.push(Row::Link(link(&Ns::Host, name, vlan)));
            }
            let parent = Parent {
                ns: Ns::Host,
                name: name.clone(),
            };
            let mode = MacvlanMode::Bridge;
            rows.push(Row::Link(Link {
                mac: Some(interface.mac),
                ..link(ns, &interface.name, LinkKind::Macvlan { parent, mode })
            }));
        }
    }
    rows.push(Row::Address {
        ns: ns.clone(),
        link: interface.name.clone(),
        address: interface.address,
    });
    if interface.address.addr().is_ipv4() {
        // Otherwise it would get a link-local address, by which others could reach the container past all rules for IPv4.
        rows.push(Row::Sysctl {
            ns: ns.clone(),
            key: format!("net/ipv6/conf/{}/disable_ipv6", interface.name),
            value: "1".into(),
        });
    }
    rows.extend(interface.gateway.map(|gateway| {
        Row::Route(Route {
            ns: ns.clone(),
            dst: default_route(gateway.is_ipv6()),
            via: Some(gateway),
            link: interface.name.clone(),
            table: None,
            onlink: false,
        })
    }));
    rows
}
