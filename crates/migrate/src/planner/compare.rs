//! Compares what an engine shows with what it should show.

use std::collections::BTreeSet;

use engine::offline::check_volume_name;

use crate::inventory::{Container, Inventory, Volume};

/// Lists what `found` lacks of `expected`, or has in another form. With `is_exact`, the addresses
/// and ports that the engine chose have to be the same too, and so have the volumes' labels.
pub fn differences(expected: &Inventory, found: &Inventory, is_exact: bool) -> Vec<String> {
    let mut all = Vec::new();
    for image in expected
        .images
        .iter()
        .filter(|image| !found.has_image(image))
    {
        all.push(format!(
            "{} is missing, or lacks a tag or digest",
            image.named()
        ));
    }
    for plugin in &expected.plugins {
        let name = &plugin.name;
        match found.plugin(&plugin.id) {
            None => all.push(format!("plugin {name} is missing")),
            Some(other) if other != plugin => {
                all.push(format!("plugin {name} has another name or state"));
            }
            Some(_) => {}
        }
    }
    // A plugin lists its volumes only while it runs.
    let is_listed = |volume: &&Volume| {
        let plugin = expected.plugin(&volume.driver);
        let runs = expected.is_live && found.is_live && plugin.is_some_and(|p| p.is_enabled);
        volume.is_local() || runs
    };
    for volume in expected.volumes.iter().filter(is_listed) {
        let name = &volume.name;
        let Some(other) = found.volume(name) else {
            all.push(format!("volume {name} is missing"));
            continue;
        };
        let has_labels = volume.labels.is_empty() || volume.labels == other.labels;
        // Pontoon keeps no record of a plugin's volume with a longer name.
        let has_record = check_volume_name(name).is_ok();
        if is_exact && has_record && !(has_labels && volume.options == other.options) {
            // Options may hold passwords.
            all.push(format!("volume {name} has other labels or options"));
        }
    }
    for network in &expected.networks {
        let is_same = found.network(&network.id).is_some_and(|other| {
            other.name == network.name
                && other.driver == network.driver
                && other.subnets.is_superset(&network.subnets)
        });
        if !is_same {
            all.push(format!(
                "network {} is missing, or has other settings",
                network.name
            ));
        }
    }
    for container in &expected.containers {
        let name = &container.name;
        let Some(other) = found.container(&container.id) else {
            all.push(format!("container {name} is missing"));
            continue;
        };
        let mut wanted = settings(container);
        let mut shown = settings(other);
        // A container that restarts has no state to keep.
        if expected.is_live && found.is_live && container.state != "restarting" {
            if container.state == other.state {
                wanted.extend(addresses(container, expected, is_exact));
                shown.extend(addresses(other, expected, is_exact));
            } else {
                all.push(format!(
                    "container {name} was {}, and is {}",
                    container.state, other.state
                ));
            }
        }
        for fact in wanted.difference(&shown) {
            all.push(format!("container {name} lacks {fact}"));
        }
        for fact in shown.difference(&wanted) {
            all.push(format!("container {name} has gained {fact}"));
        }
    }
    if found.is_live && !expected.node.is_empty() && expected.node != found.node {
        all.push(format!(
            "the host is not the swarm's node {}",
            expected.node
        ));
    }
    all
}

fn settings(container: &Container) -> BTreeSet<String> {
    let mut facts = BTreeSet::from([format!("the name {}", container.name)]);
    for (path, mount) in &container.mounts {
        let mode = if mount.is_writable { "rw" } else { "ro" };
        facts.insert(format!("the mount {}:{path}:{mode}", mount.source));
    }
    for network in container.networks.keys() {
        facts.insert(format!("the network {network}"));
    }
    facts
}

fn addresses(container: &Container, host: &Inventory, is_exact: bool) -> BTreeSet<String> {
    let mut facts = BTreeSet::new();
    if !container.is_up() {
        return facts;
    }
    for port in &container.ports {
        let host_port = if is_exact { &port.host_port } else { "" };
        facts.insert(format!(
            "the port {}:{host_port}->{}",
            port.host_ip, port.target
        ));
    }
    for (name, endpoint) in &container.networks {
        // On a swarm's networks, the managers choose the address at each start.
        if is_exact && (name == "bridge" || host.network(name).is_some()) {
            let both = [&endpoint.ipv4, &endpoint.ipv6].into_iter();
            facts.extend(
                both.filter(|ip| !ip.is_empty())
                    .map(|ip| format!("the address {ip}")),
            );
        }
    }
    facts
}

/// Names an object, a tag or a running container that `now` has and none of the `known` inventories.
pub fn addition(known: &[&Inventory], now: &Inventory) -> Option<String> {
    if let Some(image) = now
        .images
        .iter()
        .find(|image| !known.iter().any(|k| k.has_image(image)))
    {
        return Some(image.named().to_string());
    }
    let mut keys: BTreeSet<_> = known
        .iter()
        .flat_map(|inventory| inventory.keys())
        .collect();
    keys.extend(now.images.iter().map(|image| image.named().key));
    if let Some(object) = now
        .objects()
        .iter()
        .find(|object| !keys.contains(&object.key))
    {
        return Some(object.to_string());
    }
    let was_up = |id: &str| {
        known
            .iter()
            .filter_map(|k| k.container(id))
            .any(Container::is_up)
    };
    let started = now
        .containers
        .iter()
        .find(|c| c.is_up() && !was_up(&c.id))?;
    Some(format!("container {}", started.name))
}

/// Names an object that was added, started or removed between two inventories of one engine.
pub fn change(before: &Inventory, now: &Inventory) -> Option<String> {
    addition(&[before], now).or(removal(before, now))
}

/// Names an object or a tag of `before` that `now` lacks.
pub fn removal(before: &Inventory, now: &Inventory) -> Option<String> {
    let mut removed = before.without(&now.keys());
    removed.images.clone_from(&before.images);
    removed.images.retain(|image| !now.has_image(image));
    removed.objects().first().map(ToString::to_string)
}
