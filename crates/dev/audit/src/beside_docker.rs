//! A host with a system of its own, where Docker's daemon uses the networks of a mesh.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use lab::Host;

use crate::claims::{Network, get};
use crate::kernel::{links, names_in};
use crate::site::Node;

/// Describes the host as if it had Pontoon's engine: each network of the driver stands for the mesh's overlay.
pub fn observe(host: &Host) -> Result<Option<Node>> {
    let systemd = std::fs::read_to_string(host.dir().join("system.pid")).unwrap_or_default();
    let root = PathBuf::from(format!("/proc/{}/root", systemd.trim()));
    if !root.join("run/pontoon-mesh").exists() {
        return Ok(None);
    }
    let mut node = Node::observe(host.with_socket(root.join("run/docker.sock")), &root)?;
    node.host = host.with_socket(root.join("run/pontoon.sock"));
    node.drift = Some(get(&node.host, "/pontoon/drift")?);
    node.beside_docker = Some(root);
    let mut of_mesh: Vec<Network> = get(&node.host, "/networks")?;
    for network in &mut node.networks {
        let Some(term) = network.ipam.options.get("mesh") else {
            continue;
        };
        let shared = of_mesh
            .extract_if(.., |shared| [&shared.id, &shared.name].contains(&term))
            .next();
        let shared = shared.with_context(|| {
            format!(
                "{}: the mesh lacks Docker's network {}",
                host.name, network.name
            )
        })?;
        for container in &mut node.containers {
            if let Some(endpoint) = container.network_settings.networks.get_mut(&network.name) {
                endpoint.network_id.clone_from(&shared.id);
                // The first name is the container's, which Docker does not store again after a rename.
                endpoint.dns_names = endpoint.dns_names.iter().skip(1).cloned().collect();
            }
        }
        *network = shared;
    }
    Ok(Some(node))
}

pub fn check_leftovers(node: &Node, root: &Path, faults: &mut Vec<String>) -> Result<()> {
    let host = &node.host.name;
    let dir = root.join("run/pontoon-mesh");
    let mut namespaces = BTreeSet::from_iter(names_in(&dir.join("netns")));
    let mut anchors = 0;
    let mut endpoints = 0;
    for network in node
        .networks
        .iter()
        .filter(|network| network.driver == "overlay")
    {
        let name = format!("ov-{:.10}", network.id);
        let containers = node
            .sandboxes()
            .filter_map(|sandbox| sandbox.container.endpoint_on(&network.id))
            .count();
        let expected = 1 + containers + node.exposed().filter(|own| own.id == network.id).count();
        let veths = links(&dir.join("netns").join(&name))?
            .iter()
            .filter(|link| link.ifname.starts_with("veth"))
            .count();
        if veths != expected {
            faults.push(format!(
                "{host}: network {} has {veths} links instead of {expected}",
                network.name
            ));
        }
        namespaces.remove(&name);
        anchors += 1;
        endpoints += containers;
    }
    let borrowed = node.sandboxes().filter(|sandbox| {
        sandbox
            .endpoints()
            .iter()
            .any(|(_, network)| network.driver == "overlay")
    });
    if namespaces.len() > anchors + borrowed.count() {
        faults.push(format!(
            "{host}: left behind: one of the namespaces {namespaces:?}"
        ));
    }
    let records = names_in(&dir.join("docker-endpoints")).len();
    if records != endpoints {
        faults.push(format!(
            "{host} has {records} records for {endpoints} endpoints"
        ));
    }
    Ok(())
}
