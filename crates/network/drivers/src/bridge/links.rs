//! A network's bridge on the host, and the veth pairs that connect containers to it.

use cnm::driver::Firewall;
use cnm::model::{Endpoint, Network};
use ipnet::IpNet;
use netstate::{BridgePort, Link, LinkKind, Mac, Ns, Row};

use super::settings::{GatewayMode, Settings, pools};
use crate::rows::{addresses, link, skip_address_detection, sysctl, veth};

/// The bridge with its gateway addresses, and the sysctls that the network needs on the host.
pub(super) fn network_rows(
    network: &Network,
    settings: &Settings,
    firewall: &Firewall,
) -> Vec<Row> {
    let name = &settings.bridge;
    let host_sysctl = |key: String, value| sysctl(&Ns::Host, key, value);
    let mut rows = vec![Row::Link(Link {
        mac: Some(bridge_mac(&network.id)),
        mtu: settings.mtu,
        ..link(&Ns::Host, name, LinkKind::Bridge)
    })];
    for pool in &network.pools {
        let v6 = pool.subnet.addr().is_ipv6();
        if let Some(gateway) = pool.gateway
            && (v6 || !settings.inhibit_ipv4)
            && settings.mode(v6) != GatewayMode::Isolated
            && let Ok(address) = IpNet::new(gateway, pool.subnet.prefix_len())
        {
            rows.push(Row::Address {
                ns: Ns::Host,
                link: name.clone(),
                address,
            });
        }
    }
    rows.push(host_sysctl(format!("net/ipv6/conf/{name}/accept_ra"), "0"));
    let has = |v6| pools(network, v6).next().is_some();
    let isolated = |v6| has(v6) && settings.mode(v6) == GatewayMode::Isolated;
    if isolated(true) || (isolated(false) && !has(true)) {
        // Otherwise the kernel gives the bridge a link-local address, by which containers reach the host.
        let key = format!("net/ipv6/conf/{name}/disable_ipv6");
        rows.push(host_sysctl(key, "1"));
    }
    if !network.internal {
        if has(false) && firewall.forward {
            rows.push(Row::host_forwarding(false));
        }
        // Published ports are open on 127.0.0.1 too, so answers from the bridge to this address must be accepted.
        if has(false) && firewall.ipv4 {
            rows.push(Row::RouteLocalnet {
                ns: Ns::Host,
                link: name.clone(),
            });
        }
        if has(true) && firewall.forward {
            rows.push(Row::host_forwarding(true));
        }
        if has(true) {
            rows.push(skip_address_detection(&Ns::Host, name));
        }
    }
    if settings.has_legacy_links() && firewall.ipv4 {
        // The bridge does not forward frames between isolated ports. So the host answers ARP requests for the other
        // containers and routes the packets, and the firewall accepts those of linked containers.
        for (key, value) in [("proxy_arp_pvlan", "1"), ("send_redirects", "0")] {
            rows.push(host_sysctl(format!("net/ipv4/conf/{name}/{key}"), value));
        }
    }
    rows
}

/// The container's interface, and the bridge port at its other end.
pub(super) fn endpoint_rows(
    network: &Network,
    settings: &Settings,
    endpoint: &Endpoint,
    sandbox: &Ns,
) -> Vec<Row> {
    let port = BridgePort {
        // Isolated ports exchange frames with the bridge itself, not with each other.
        isolated: !settings.icc,
        // Lets a container call its own published port where br_netfilter is loaded: the bridge then sends the translated
        // packet back through the port that it came from.
        hairpin: !network.internal,
        ..BridgePort::default()
    };
    let (bridge, mtu) = (&settings.bridge, settings.mtu);
    let mut rows = vec![veth(endpoint, sandbox, &Ns::Host, bridge, mtu, port)];
    rows.extend(addresses(endpoint, sandbox));
    // A bridge port needs no IPv6 address of its own. The address and its routes would slow down every change of a link,
    // because the kernel goes through all of them each time.
    let key = format!("net/ipv6/conf/{}/disable_ipv6", endpoint.veth());
    rows.push(sysctl(&Ns::Host, key, "1"));
    rows
}

/// Derives the bridge's MAC from the network's id. Without a fixed one, a bridge takes the lowest MAC of its ports and so
/// changes it as containers come and go.
fn bridge_mac(id: &str) -> Mac {
    let mut mac = [0x02, 0x42, 0, 0, 0, 0];
    for (i, byte) in mac.iter_mut().skip(2).enumerate() {
        let hex = id.get(2 * i..2 * i + 2).unwrap_or_default();
        *byte = u8::from_str_radix(hex, 16).unwrap_or_default();
    }
    Mac(mac)
}
