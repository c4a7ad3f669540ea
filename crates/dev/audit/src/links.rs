//! Each container has the links and default routes of its networks, and no address has two owners.

use std::collections::BTreeMap;

use crate::site::{Node, Sandbox, Site};

pub fn check(node: &Node, faults: &mut Vec<String>) {
    for sandbox in node.sandboxes() {
        let networks = &sandbox.container.network_settings.networks;
        for (name, endpoint) in networks {
            for address in endpoint.addresses() {
                let has_link = sandbox.namespace.links.iter().any(|link| {
                    link.addresses().any(|own| own == address)
                        && link.flags.iter().any(|flag| flag == "UP")
                        && (endpoint.mac_address.is_empty() || endpoint.mac_address == link.address)
                });
                if !has_link {
                    faults.push(format!(
                        "{sandbox} has no link with {address} of network {name}"
                    ));
                }
            }
        }
        let endpoints = sandbox.endpoints();
        if endpoints.len() < networks.len() {
            faults.push(format!(
                "{sandbox} is on a network that its host does not list"
            ));
        } else if endpoints.iter().all(|(_, network)| network.is_modelled()) {
            check_way_out(sandbox, faults);
        }
    }
}

fn check_way_out(sandbox: Sandbox, faults: &mut Vec<String>) {
    let endpoints = sandbox.endpoints();
    let offered = Vec::from_iter(
        endpoints
            .iter()
            .flat_map(|(endpoint, _)| endpoint.gateways()),
    );
    let needs_bridge = offered.is_empty()
        && endpoints
            .iter()
            .any(|(_, network)| network.driver == "overlay" && !network.internal);
    let found = &sandbox.namespace.gateways;
    let is_right = if needs_bridge {
        !found.is_empty()
            && found
                .iter()
                .all(|gateway| sandbox.node.is_on_gateway_bridge(*gateway))
    } else {
        let first = |is_ipv6| offered.iter().find(|gateway| gateway.is_ipv6() == is_ipv6);
        found.iter().eq([false, true].into_iter().filter_map(first))
    };
    // Such a container may have deleted its route, as a kill switch does.
    let mut added = sandbox.container.host_config.cap_add.iter().flatten();
    let has_cut_off = found.is_empty() && added.any(|name| name.ends_with("NET_ADMIN"));
    if !is_right && !has_cut_off {
        faults.push(format!(
            "{sandbox} has default routes via {found:?}, and its networks offer {offered:?}"
        ));
    }
    let with_link = endpoints
        .iter()
        .filter(|(_, network)| network.driver != "null");
    let expected = with_link.count() + usize::from(needs_bridge);
    let veths = sandbox
        .namespace
        .links
        .iter()
        .filter(|link| link.link_index != 0)
        .count();
    if veths != expected {
        faults.push(format!("{sandbox} has {veths} links instead of {expected}"));
    }
}

pub fn check_owners(site: &Site, faults: &mut Vec<String>) {
    let mut owners = BTreeMap::new();
    let mut claim = |place: &str, address, owner: String| {
        if let Some(other) = owners.insert((place.to_owned(), address), owner.clone()) {
            faults.push(format!("{address} belongs to both {other} and {owner}"));
        }
    };
    for sandbox in site.sandboxes() {
        let host = &sandbox.node.host.name;
        let endpoints = sandbox.endpoints();
        for address in sandbox
            .namespace
            .addresses()
            .filter(|own| sandbox.node.announces(*own))
        {
            let place = match endpoints
                .iter()
                .find(|(_, network)| network.contains(address))
            {
                Some((_, network)) if network.driver == "overlay" => network.id.clone(),
                Some((_, network)) => format!("{host} {}", network.id),
                None => host.clone(),
            };
            claim(&place, address, sandbox.to_string());
        }
    }
    for service in &site.services {
        for ip in &service.endpoint.virtual_ips {
            if let Ok(address) = ip.addr.parse::<ipnet::IpNet>() {
                claim(
                    &ip.network_id,
                    address.addr(),
                    format!("service {}", service.spec.name),
                );
            }
        }
    }
}
