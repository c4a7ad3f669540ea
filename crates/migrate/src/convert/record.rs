//! Turns Docker's record of a container into ours.

use anyhow::{Context as _, Result, bail};
use cnm::ConnectRequest;
use engine::offline::{ContainerMount, Record, State, Submounts, parse_link, tmpfs, tmpfs_mount};
use engine_types::container::{MountPoint, PortBinding};
use engine_types::network::EndpointSettings;
use engine_types::{Error, PortMap, id};

use crate::docker;
use crate::inventory::{Container, Inventory};

/// Compose creates a container again if this label differs from the id of its image.
const COMPOSE_IMAGE: &str = "com.docker.compose.image";

/// Converts what the record says by itself. [`adapt`] adds the rest.
pub fn convert(docker: &docker::Container) -> Result<Record> {
    let mut record = Record {
        name: docker.name.clone(),
        created: docker.created.clone(),
        image_id: docker.image.clone(),
        config: docker.config.clone(),
        host_config: docker.host_config.clone(),
        restart_count: docker.restart_count,
        state: State {
            oom_killed: docker.state.oom_killed,
            exit_code: docker.state.exit_code,
            started_at: docker.state.started_at.clone(),
            finished_at: docker.state.finished_at.clone(),
            manually_stopped: docker.has_been_manually_stopped,
            held: !docker.has_been_started_before,
            ..State::default()
        },
        ..Record::default()
    };
    let host = &mut record.host_config;
    if matches!(host.network_mode.as_str(), "" | "default") {
        "bridge".clone_into(&mut host.network_mode);
    }
    if host.restart_policy.name.is_empty() {
        "no".clone_into(&mut host.restart_policy.name);
    }
    // Before version 17.09, Docker had no other IPC mode to name.
    if host.ipc_mode.is_empty() {
        "shareable".clone_into(&mut host.ipc_mode);
    }
    for (name, endpoint) in docker.endpoints() {
        let given = endpoint.settings.clone();
        let mut settings = EndpointSettings {
            ipam_config: given.ipam_config,
            links: given.links,
            aliases: given.aliases,
            driver_opts: given.driver_opts,
            gw_priority: given.gw_priority,
            mac_address: endpoint.desired_mac_address.as_str().into(),
            ..EndpointSettings::default()
        };
        // Before version 25, Docker added this one.
        settings
            .aliases
            .iter_mut()
            .for_each(|all| all.retain(|alias| alias != id::short(&docker.id)));
        let mode = &record.host_config.network_mode;
        if settings.mac_address.is_empty() && (name == mode || given.network_id.starts_with(mode)) {
            settings.mac_address.clone_from(&docker.config.mac_address);
        }
        let request = ConnectRequest {
            network: name.clone(),
            settings,
            ..ConnectRequest::default()
        };
        record.networks.insert(name.clone(), request);
        if !given.network_id.is_empty() {
            record.remember_network(name, &given.network_id);
        }
    }
    let temporary = docker.host_config.tmpfs.clone().unwrap_or_default();
    for (target, point) in docker.mount_points.iter().flatten() {
        if !temporary.contains_key(target) {
            record.mounts.push(mount(point)?);
        }
    }
    for (target, options) in temporary {
        let options = options.split(',').filter(|option| !option.is_empty());
        record
            .mounts
            .push(tmpfs(target, options.map(str::to_owned).collect()));
    }
    Ok(record)
}

/// Refers the record to Pontoon's image and to the other containers, and gives it the addresses
/// and ports that Docker has `shown`.
pub fn adapt(record: &mut Record, shown: &Container, moving: &Inventory) -> Result<()> {
    let image = moving
        .images
        .iter()
        .find(|image| image.id == record.image_id);
    let image = &image.context("its image does not move")?.config;
    let labels = record.config.labels.as_mut();
    if let Some(label) = labels.and_then(|labels| labels.get_mut(COMPOSE_IMAGE)) {
        label.clone_from(image);
    }
    if record.config.image == record.image_id {
        record.config.image.clone_from(image);
    }
    record.image_id.clone_from(image);
    if record.host_config.network_mode == "bridge" {
        for link in record.host_config.links.iter_mut().flatten() {
            let (name, alias) = parse_link(link)?;
            if let Some(other) = moving.container(name) {
                *link = format!("{}:{alias}", other.id);
            }
        }
    }
    if !shown.is_up() {
        return Ok(());
    }
    record.state.manually_stopped = false;
    record.former_ports = former_ports(&record.published_ports(), shown);
    for (name, request) in &mut record.networks {
        if let Some(endpoint) = shown.networks.get(name) {
            request.settings.ip_address = endpoint.ipv4.as_str().into();
            request.settings.global_ipv6_address = endpoint.ipv6.as_str().into();
        }
    }
    Ok(())
}

/// Fills in the host ports that Docker has chosen. `None` if the user has chosen all of them.
fn former_ports(requested: &PortMap, shown: &Container) -> Option<PortMap> {
    let mut former = PortMap::default();
    let mut has_chosen = false;
    for (target, bindings) in requested.iter() {
        let mut bindings = bindings.unwrap_or_default();
        if bindings.is_empty() {
            bindings.push(PortBinding::default());
        }
        let exact: Vec<_> = bindings
            .iter()
            .map(|binding| binding.host_port.clone())
            .collect();
        let mut taken = Vec::new();
        // A binding with an address must not lose its port to one without.
        bindings.sort_by_key(|binding| binding.host_ip.is_empty());
        for binding in bindings
            .iter_mut()
            .filter(|binding| binding.exact().is_none())
        {
            let chosen = shown.ports.iter().find(|port| {
                let fits = port.target == target
                    && (binding.host_ip.is_empty() || binding.host_ip == port.host_ip.as_str());
                fits && !exact.contains(&port.host_port) && !taken.contains(port)
            });
            if let Some(port) = chosen {
                binding.host_port.clone_from(&port.host_port);
                taken.push(port);
                has_chosen = true;
            }
        }
        former.insert(&target, Some(bindings));
    }
    has_chosen.then_some(former)
}

fn mount(docker: &docker::MountPoint) -> Result<ContainerMount> {
    let spec = &docker.spec;
    let target = docker.destination.clone();
    let is_volume = match docker.r#type.as_str() {
        "tmpfs" => return Ok(tmpfs_mount(spec, target, &Error::invalid)?),
        "volume" | "bind" | "" => !docker.name.is_empty(),
        // For an image, Docker records only the tag, which may have moved since.
        other => bail!("a mount of the type {other} at {target}"),
    };
    let bind = spec.bind_options.clone().unwrap_or_default();
    Ok(ContainerMount {
        point: MountPoint {
            r#type: if is_volume { "volume" } else { "bind" }.to_owned(),
            name: docker.name.clone(),
            // The daemon fills in that of a volume.
            source: if is_volume {
                String::new()
            } else {
                docker.source.clone()
            },
            destination: target,
            driver: docker.driver.clone(),
            mode: docker.mode.clone(),
            rw: docker.rw,
            propagation: docker.propagation.clone(),
        },
        non_recursive: bind.non_recursive,
        submounts: match (bind.read_only_non_recursive, bind.read_only_force_recursive) {
            (true, _) => Submounts::Writable,
            (_, true) => Submounts::ReadOnly,
            _ => Submounts::Inherit,
        },
        anonymous: is_volume && spec.source.is_empty(),
        subpath: spec.volume_options.clone().unwrap_or_default().subpath,
        ..ContainerMount::default()
    })
}
