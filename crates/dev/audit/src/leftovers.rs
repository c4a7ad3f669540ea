//! Nothing is left of the containers and networks that were removed.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::kernel::{self, is_id, names_in};
use crate::site::Node;

pub fn check(node: &Node, faults: &mut Vec<String>) -> Result<()> {
    let dir = node.host.dir();
    let mut left = Vec::new();
    let container = |id: &str| node.containers.iter().find(|container| container.id == id);
    for id in names_in(&dir.join("data/containers")) {
        let rootfs = dir.join("data/containers").join(&id).join("rootfs");
        match container(&id) {
            None => left.push(format!("the folder of container {id}")),
            Some(found) if !found.runs() && !names_in(&rootfs).is_empty() => {
                left.push(format!("the mounted files of {id}"))
            }
            Some(_) => {}
        }
    }
    for id in names_in(&dir.join("exec/containers")) {
        if container(&id).is_none_or(|found| !found.runs()) {
            left.push(format!("the bundle of {id}"));
        }
    }

    let ingress = node.networks.iter().find(|network| network.ingress);
    let used = node
        .sandboxes()
        .flat_map(|sandbox| sandbox.endpoints())
        .map(|(_, network)| network);
    let overlays = BTreeSet::from_iter(
        used.chain(ingress)
            .chain(node.exposed())
            .map(|network| format!("ov-{:.10}", network.id)),
    );
    let mut unclaimed = Vec::new();
    for name in names_in(&dir.join("exec/netns")) {
        let mut ids = node
            .sandboxes()
            .map(|sandbox| &sandbox.container.network_settings.sandbox_id);
        if name.starts_with("ov-") && !overlays.contains(&name) {
            left.push(format!("the namespace {name}"));
        } else if is_id(&name, 12) && !ids.any(|id| id.starts_with(&name)) {
            unclaimed.push(name);
        }
    }
    // The routing mesh and BuildKit each have a sandbox that no container owns.
    let own = usize::from(ingress.is_some()) + usize::from(dir.join("data/buildkitd").exists());
    if unclaimed.len() > own {
        left.push(format!("one of the namespaces {unclaimed:?}"));
    }

    let inner = node
        .sandboxes()
        .flat_map(|sandbox| &sandbox.namespace.links);
    let pairs = BTreeSet::from_iter(inner.map(|link| (link.link_index, link.ifindex)));
    let mut veths = Vec::new();
    for link in kernel::links(&node.host.netns())?
        .into_iter()
        .filter(|link| link.ifalias == "pontoon")
    {
        if let Some(id) = link.ifname.strip_prefix("br-")
            && is_id(id, 12)
            && !node
                .networks
                .iter()
                .any(|network| network.id.starts_with(id))
        {
            left.push(format!("the bridge {}", link.ifname));
        } else if link.ifname.starts_with("veth")
            && !pairs.contains(&(link.ifindex, link.link_index))
        {
            veths.push(link.ifname);
        }
    }
    if veths.len() > own {
        left.push(format!("one of the links {veths:?}"));
    }
    faults.extend(
        left.iter()
            .map(|what| format!("{}: left behind: {what}", node.host.name)),
    );
    Ok(())
}

pub fn check_beside_docker(node: &Node, faults: &mut Vec<String>) -> Result<()> {
    let host = &node.host.name;
    let dir = node.root.join("run/pontoon-mesh");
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
        let veths = kernel::links(&dir.join("netns").join(&name))?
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
