//! Describes a lab without ids, addresses and random ports, so that two engines can be compared.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use anyhow::Result;

use crate::claims::Container;
use crate::connections::connects_to_host;
use crate::names::look_up;
use crate::site::{Node, Sandbox, Site};

impl Site<'_> {
    /// Returns sorted lines. Tasks go by their service's name, so a line may repeat.
    pub fn summary(&self) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        for node in &self.nodes {
            for network in node.networks.iter().filter(|network| network.has_names()) {
                lines.push(format!("network {} exists", network.name));
            }
            for container in node
                .containers
                .iter()
                .filter(|c| c.runs() || c.task_id().is_none())
            {
                let networks = container.network_settings.networks.keys();
                lines.push(format!(
                    "{} is {} on {networks:?}",
                    label(container),
                    container.state.status
                ));
            }
            for sandbox in node.sandboxes() {
                let name = label(sandbox.container);
                lines.extend(
                    self.describe(sandbox)?
                        .iter()
                        .map(|fact| format!("{name} {fact}")),
                );
            }
        }
        lines.sort();
        Ok(lines)
    }

    fn describe(&self, sandbox: Sandbox) -> Result<Vec<String>> {
        let node = sandbox.node;
        let mut facts = Vec::new();
        for address in sandbox.namespace.addresses() {
            facts.push(format!("has an address on {}", network_of(node, address)));
        }
        for gateway in &sandbox.namespace.gateways {
            facts.push(format!(
                "has a default route on {}",
                network_of(node, *gateway)
            ));
        }
        for (target, bindings) in &sandbox.container.network_settings.ports {
            // The audit does not try UDP from IPv6 to IPv4.
            for binding in bindings
                .iter()
                .filter(|b| target.ends_with("/tcp") || b.host_ip != "::")
            {
                let port = binding
                    .host_port
                    .parse()
                    .ok()
                    .filter(|port| self.scope.ports.contains(port));
                facts.push(format!(
                    "publishes {target} at {} {port:?}",
                    binding.host_ip
                ));
                if let Some(port) = port
                    && sandbox.container.state.status == "running"
                    && connects_to_host(self, node, Ipv4Addr::UNSPECIFIED, port)
                {
                    facts.push(format!("is reached at port {port}"));
                }
            }
        }
        let names = Vec::from_iter(
            self.scope
                .names
                .iter()
                .map(|name| (name.clone(), BTreeSet::new())),
        );
        for (name, addresses) in look_up(sandbox, &names)? {
            for address in addresses {
                let owner = node.sandboxes().find(|other| {
                    other
                        .endpoints()
                        .iter()
                        .any(|(endpoint, _)| endpoint.addresses().any(|own| own == address))
                });
                let owner = owner.map_or("no container", |owner| label(owner.container));
                facts.push(format!(
                    "finds {name} at {owner} on {}",
                    network_of(node, address)
                ));
            }
        }
        Ok(facts)
    }
}

fn label(container: &Container) -> &str {
    container.name().split('.').next().unwrap_or_default()
}

fn network_of(node: &Node, address: IpAddr) -> String {
    let network = node
        .networks
        .iter()
        .find(|network| network.contains(address));
    let family = if address.is_ipv6() { "IPv6" } else { "IPv4" };
    format!(
        "{} ({family})",
        network.map_or("no network", |network| &network.name)
    )
}
